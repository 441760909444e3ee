// The ways in which BullMQ 5 fails a job permanently, and BullMQ 6 does not.
import type { Job, Worker } from "bullmq";
import { define, original } from "./prototypes.js";

export function restoreDiscard(prototype: Job): void {
  const shouldRetryJob = original<Promise<[boolean, number]>>(prototype, "shouldRetryJob");
  define(prototype as Job & { discarded?: boolean }, {
    discard() {
      this.discarded = true;
    },
    async shouldRetryJob(error: Error) {
      return this.discarded === true ? [false, 0] : shouldRetryJob(this, error);
    },
  });
}

/** `getNextJob` fails a job that must not run, such as the parent of a failed child, and returns the next. */
export function restoreManualFetch(prototype: Worker): void {
  const getNextJob = original<Promise<Job | undefined>>(prototype, "getNextJob");
  const reasonToFail = original<string | undefined>(prototype, "getUnrecoverableErrorMessage");
  const handleFailed = original<Promise<unknown>>(prototype, "handleFailed");
  define(prototype, {
    async getNextJob(token: string, options?: unknown) {
      for (;;) {
        const job = await getNextJob(this, token, options);
        const reason = job && reasonToFail(this, job);
        if (!reason) return job;
        // BullMQ recognizes this class by its name.
        const error = Object.assign(new Error(reason), { name: "UnrecoverableError" });
        await handleFailed(this, error, job, token, () => false);
      }
    },
  });
}
