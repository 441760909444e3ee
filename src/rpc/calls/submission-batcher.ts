// Submissions that arrive together share calls: a few are under way at a time, what comes meanwhile
// makes the next one. A lone submission is sent at once; nothing waits for a timer. What came as a batch
// stays together: it costs one promise, not one for each task.
import { bulkBytes } from "../../contract/input/request-limits.js";
import type {
  SubmitTaskRequest,
  SubmitTaskResponse,
  SubmitTaskResult,
} from "../../gen/mesh/v1/task_service.js";
import type { GivenUp, Submit } from "../../platform/tracing/send-spans.js";
import { OPERATION_LIFETIME_MS } from "../transport/operation-id.js";
import { stubOf } from "../transport/unary-client.js";
import {
  MAX_BATCH_BYTES,
  MAX_BATCH_ITEMS,
  MAX_BATCHES_IN_FLIGHT,
  MAX_QUEUED_BYTES,
  MAX_QUEUED_SUBMISSIONS,
  SUBMIT_TRY_MS,
} from "./fixed-bounds.js";
import type { MeshCaller } from "./mesh-caller.js";
import { unavailable } from "./mesh-refusal.js";
import { outcomeOf, type SubmitOutcome } from "./submission-outcome.js";

/** Sends one batch; resolves with one result per item, in order. */
export type SendBatch = (items: SubmitTaskRequest[]) => Promise<readonly SubmitTaskResult[]>;

/** Traces submissions, and the calls that carry them. */
export interface SubmissionTracing {
  submitting(submit: Submit): Submit;
  calling(send: SendBatch): SendBatch;
}

/** Submissions of one caller, which go in one call. */
interface Queued {
  readonly items: readonly SubmitTaskRequest[];
  readonly sizeBytes: number;
  readonly signal: GivenUp | undefined;
  readonly answer: (outcomes: readonly SubmitOutcome[]) => void;
}

export class SubmissionBatcher {
  readonly #send: SendBatch;
  /** Concurrent calls can overtake each other, so each concurrency key is in at most one. */
  readonly #keysInFlight = new Set<string>();
  #queue: Queued[] = [];
  #queuedItems = 0;
  #queuedBytes = 0;
  #inFlight = 0;
  #scheduled = false;

  constructor(send: SendBatch) {
    this.#send = send;
  }

  /**
   * Rejects with the item's own refusal, or with that of the whole call; with the reason of `signal` where
   * that was aborted before the item's turn came.
   */
  async submit(item: SubmitTaskRequest, signal?: GivenUp): Promise<SubmitTaskResponse> {
    const [outcome] = await this.#enqueue([item], bulkBytes(item), signal);
    if (outcome?.$case === "submitted") return outcome.value;
    throw outcome?.error;
  }

  /** The same for many, in as few calls as they fit in. */
  async submitAll(items: readonly SubmitTaskRequest[]): Promise<readonly SubmitOutcome[]> {
    const parts: Promise<readonly SubmitOutcome[]>[] = [];
    for (let from = 0; from < items.length;) {
      const { end, sizeBytes } = partFrom(items, from);
      parts.push(this.#enqueue(items.slice(from, end), sizeBytes));
      from = end;
    }
    return (await Promise.all(parts)).flat();
  }

  #enqueue(
    items: readonly SubmitTaskRequest[],
    sizeBytes: number,
    signal?: GivenUp,
  ): Promise<readonly SubmitOutcome[]> {
    const isFull =
      this.#queuedItems + items.length > MAX_QUEUED_SUBMISSIONS ||
      this.#queuedBytes + sizeBytes > MAX_QUEUED_BYTES;
    if (isFull) {
      const error = unavailable("overloaded", "too many submissions are waiting for the mesh");
      return Promise.resolve(allFailed(items, error));
    }
    return new Promise((answer) => {
      this.#queue.push({ items, sizeBytes, signal, answer });
      this.#queuedItems += items.length;
      this.#queuedBytes += sizeBytes;
      if (this.#scheduled) return;
      this.#scheduled = true;
      // After the requests that were read in this turn of the event loop.
      setImmediate(() => {
        this.#scheduled = false;
        this.#flush();
      });
    });
  }

  #flush(): void {
    while (this.#inFlight < MAX_BATCHES_IN_FLIGHT && this.#queue.length > 0) {
      if (this.#hasKeyInFlight(this.#queue[0]?.items ?? [])) return;
      const batch = this.#take();
      if (batch.length === 0) continue;
      this.#inFlight += 1;
      const sent = batch.flatMap(({ items }) => items);
      const keys = sent.map((item) => item.concurrencyKey).filter((key) => key !== undefined);
      for (const key of keys) this.#keysInFlight.add(key);
      this.#send(sent)
        .then(
          (results) => settle(batch, results),
          (error: unknown) => batch.forEach(({ items, answer }) => answer(allFailed(items, error))),
        )
        .finally(() => {
          this.#inFlight -= 1;
          for (const key of keys) this.#keysInFlight.delete(key);
          this.#flush();
        });
    }
  }

  #hasKeyInFlight(items: readonly SubmitTaskRequest[]): boolean {
    const keys = this.#keysInFlight;
    return (
      keys.size > 0 && items.some(({ concurrencyKey: key }) => key !== undefined && keys.has(key))
    );
  }

  #take(): Queued[] {
    let count = 0;
    let itemCount = 0;
    let sizeBytes = 0;
    for (const { items, sizeBytes: ownBytes } of this.#queue) {
      const isTooMuch =
        itemCount + items.length > MAX_BATCH_ITEMS || sizeBytes + ownBytes > MAX_BATCH_BYTES;
      if (count > 0 && (isTooMuch || this.#hasKeyInFlight(items))) break;
      itemCount += items.length;
      sizeBytes += ownBytes;
      count += 1;
    }
    this.#queuedItems -= itemCount;
    this.#queuedBytes -= sizeBytes;
    return this.#queue.splice(0, count).filter(({ items, signal, answer }) => {
      if (signal?.aborted === true) answer(allFailed(items, signal.reason));
      return signal?.aborted !== true;
    });
  }
}

/** How many items from one on fit in a call: one at least. */
function partFrom(
  items: readonly SubmitTaskRequest[],
  from: number,
): { readonly end: number; readonly sizeBytes: number } {
  let sizeBytes = 0;
  let end = from;
  for (; end < items.length && end - from < MAX_BATCH_ITEMS; end += 1) {
    const item = items[end];
    const ownBytes = item === undefined ? 0 : bulkBytes(item);
    if (end > from && sizeBytes + ownBytes > MAX_BATCH_BYTES) break;
    sizeBytes += ownBytes;
  }
  return { end, sizeBytes };
}

function settle(batch: readonly Queued[], results: readonly SubmitTaskResult[]): void {
  let before = 0;
  for (const { items, answer } of batch) {
    const first = before;
    answer(items.map((item, at) => outcomeOf(results, first + at, item)));
    before += items.length;
  }
}

function allFailed(items: readonly SubmitTaskRequest[], error: unknown): SubmitOutcome[] {
  return items.map(() => ({ $case: "failed", error }));
}

// Sends batches of submissions to the leader. Their ids are fixed, and so is when they expire by log time:
// however often one is sent, each stays one task.

/** What it returns rejects with MeshRefusal where the whole call failed. */
export function batchSender(caller: Pick<MeshCaller, "call" | "inLogTime">): SendBatch {
  return async (items) => {
    const endsAtMs = Date.now() + OPERATION_LIFETIME_MS;
    // An earlier attempt of a handler may have submitted the same.
    const mayBeKnown = items.some(({ parent }) => parent !== "");
    const { results } = await caller.inLogTime((logTimeOf) => {
      const expiresAtMs = logTimeOf(endsAtMs);
      return caller.call({
        stub: stubOf("submitTasks"),
        request: (sentBefore) => ({
          items,
          resend: sentBefore || mayBeKnown,
          expiresAtMs,
          brief: true,
        }),
        repeat: "same",
        tryMs: SUBMIT_TRY_MS,
      });
    });
    return results;
  };
}
