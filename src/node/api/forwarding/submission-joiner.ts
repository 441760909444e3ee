// Joins single submissions that arrive in one turn of the event loop: they share one call to the
// leader, one entry of the log and one fsync. Where this node leads they would share the entry anyhow, and
// yet each alone costs it twice the CPU there (16 instead of 8 us): its own look-up, its own answer.
import type { SubmitTaskRequest, SubmitTaskResult } from "../../../gen/mesh/v1/task_service.js";
import { MAX_JOINED_BYTES, MAX_JOINED_SUBMISSIONS } from "../../../rpc/transport/fixed-bounds.js";

/** Submits `items` together; resolves with one result per item, in order. */
export type SubmitTogether = (
  items: readonly SubmitTaskRequest[],
  resend: boolean,
  deadlineMs: number,
) => Promise<readonly SubmitTaskResult[]>;

interface Waiting {
  readonly item: SubmitTaskRequest;
  readonly deadlineMs: number;
  readonly resolve: (result: SubmitTaskResult) => void;
  readonly reject: (error: unknown) => void;
}

/** Submissions that share a call must agree on whether they may have been sent before. */
interface Lane {
  readonly resend: boolean;
  waiting: Waiting[];
  sizeBytes: number;
}

export class SubmissionJoiner {
  readonly #submit: SubmitTogether;
  readonly #fresh: Lane = { resend: false, waiting: [], sizeBytes: 0 };
  readonly #resent: Lane = { resend: true, waiting: [], sizeBytes: 0 };
  #scheduled = false;

  constructor(submit: SubmitTogether) {
    this.#submit = submit;
  }

  /** Resolves with the item's own result; rejects where the whole call failed. */
  join(item: SubmitTaskRequest, resend: boolean, deadlineMs: number): Promise<SubmitTaskResult> {
    return new Promise((resolve, reject) => {
      const lane = resend ? this.#resent : this.#fresh;
      lane.waiting.push({ item, deadlineMs, resolve, reject });
      lane.sizeBytes += item.data.length;
      if (lane.waiting.length >= MAX_JOINED_SUBMISSIONS || lane.sizeBytes >= MAX_JOINED_BYTES) {
        this.#send(lane);
      } else if (!this.#scheduled) {
        this.#scheduled = true;
        setImmediate(() => {
          this.#scheduled = false;
          this.#send(this.#fresh);
          this.#send(this.#resent);
        });
      }
    });
  }

  #send(lane: Lane): void {
    const { waiting } = lane;
    if (waiting.length === 0) return;
    lane.waiting = [];
    lane.sizeBytes = 0;
    // The most patient caller decides; the others are answered by their own deadline.
    const deadlineMs = waiting.reduce((latest, one) => Math.max(latest, one.deadlineMs), 0);
    const items = waiting.map(({ item }) => item);
    this.#submit(items, lane.resend, deadlineMs).then(
      (results) => {
        for (const [index, one] of waiting.entries()) {
          const result = results[index];
          if (result === undefined) one.reject(new Error("a submission got no result"));
          else one.resolve(result);
        }
      },
      (error: unknown) => {
        for (const one of waiting) one.reject(error);
      },
    );
  }
}
