// Restores what BullMQ 6 removed from BullMQ 5. Each class is extended when its first object is created, which
// covers every copy and build of BullMQ, and any backend.
import type { Job } from "bullmq";
import { type BullmqObject, interceptField, isBackend } from "../copies.js";
import { DEFAULT_PREFIX } from "../names.js";
import { restoreDebounce, restoreDebouncedEvent, restoreDeduplicatedFlows } from "./debounce.js";
import { restoreDiscard, restoreManualFetch } from "./failures.js";
import { restoreColonsInIds } from "./job-ids.js";
import { restorePausedState } from "./paused-state.js";
import { extendOnce } from "./prototypes.js";
import { restoreKeys, restoreRedisClient } from "./redis-client.js";
import { restoreRepeat, restoreRepeatableJobs, restoreUtc } from "./repeatable-jobs.js";

let version: 5 | undefined;

export function restoreVersion5(): void {
  version = 5;
  interceptField("backend", "version5", (object, backend) => {
    if (!isBackend(backend) || !("Job" in object)) return backend;
    extendClassesOf(object);
    restoreKeys(backend);
    return backend;
  });
}

/** Undefined unless the layer is on. */
export function restoredVersion(): 5 | undefined {
  return version;
}

function extendClassesOf(object: BullmqObject & { readonly Job: unknown }): void {
  (object.opts as { prefix?: string }).prefix ??= DEFAULT_PREFIX;
  const job = (object.Job as typeof Job).prototype;
  extendOnce(job, "asJSON", restoreDebounce, restoreDiscard, restoreColonsInIds);
  extendOnce(object, "getBackend", restoreRedisClient);
  extendOnce(object, "drain", restoreRepeat, restoreRepeatableJobs, restorePausedState);
  extendOnce(object, "getNextJob", restoreRepeat, restoreManualFetch);
  extendOnce(object, "consumeEvents", restoreDebouncedEvent);
  extendOnce(object, "getSchedulersCount", restoreUtc);
  extendOnce(object, "getFlow", restoreDeduplicatedFlows);
}
