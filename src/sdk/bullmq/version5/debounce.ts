// `debounce` is BullMQ 5's older name for `deduplication`.
import type { FlowProducer, Job, QueueEvents } from "bullmq";
import { define, original } from "./prototypes.js";

export function restoreDebounce(prototype: Job): void {
  const createBackend = original<unknown>(prototype, "createBackend");
  define(prototype, {
    /** The constructor calls this once it has copied the options. */
    createBackend() {
      const { debounce } = this.opts;
      // BullMQ 6 rejects the option even if it is undefined.
      if ("debounce" in this.opts) delete this.opts.debounce;
      if (debounce) {
        if (!debounce.id) throw new Error("Debounce id must be provided");
        if (this.opts.parent)
          throw new Error("Debounce and parent options cannot be used together");
        this.deduplicationId = (this.opts.deduplication ??= debounce).id;
      }
      this.debounceId = this.deduplicationId;
      createBackend(this);
    },
  });
}

export function restoreDebouncedEvent(prototype: QueueEvents): void {
  const emit = original<boolean>(prototype, "emit");
  define(prototype, {
    emit(event: unknown, ...args: unknown[]) {
      if (event === "deduplicated") {
        const { jobId, deduplicationId } = args[0] as { jobId: string; deduplicationId: string };
        for (const name of ["debounced", `debounced:${jobId}`])
          emit(this, name, { jobId, debounceId: deduplicationId }, args[1]);
      }
      return emit(this, event, ...args);
    },
  });
}

/** BullMQ 6 rejects the deduplication of a job with children, and checks nothing else in this method. */
export function restoreDeduplicatedFlows(prototype: FlowProducer): void {
  define(prototype, { validateFlowJobs: () => undefined });
}
