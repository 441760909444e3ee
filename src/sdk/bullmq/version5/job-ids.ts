// Early releases of BullMQ 5 accept a colon in a `jobId`, and Medusa's workflow engine relies on that.
import type { Job } from "bullmq";
import { define, original } from "./prototypes.js";

export function restoreColonsInIds(prototype: Job): void {
  const validateOptions = original<unknown>(prototype, "validateOptions");
  define(prototype, {
    validateOptions(json: unknown) {
      const { jobId, ...opts } = this.opts;
      // An ID with a colon passes BullMQ's other check, which rejects integers.
      const hasColon = String(jobId).includes(":");
      validateOptions(hasColon ? Object.assign(Object.create(this) as Job, { opts }) : this, json);
    },
  });
}
