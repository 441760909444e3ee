// Holds calls that need Redis during the first moments of an outage, so that a failover is a pause instead of an
// error. It runs in the node, so it covers every client. A repeated call is what a client's resend would be.
import { setTimeout as sleep } from "node:timers/promises";
import { QueueError } from "../../contract/errors.js";
import type {
  SubmitTaskRequest,
  SubmitTaskResult,
  SubmitTasksRequest,
} from "../../gen/mesh/v1/task_service.js";
import { mergeResults } from "../../rpc/calls/responses.js";
import type { LeaderTaskOperations } from "./handlers.js";

const RETRY_EVERY_MS = 100;

export class FailoverWait {
  readonly #waitMs: number;
  /** All calls share one period per outage, so they fail fast in a long one. */
  #outageStartMs = 0;
  #lastFailureMs = -Infinity;

  /** @param waitMs 0 repeats nothing */
  constructor(waitMs: number) {
    this.#waitMs = waitMs;
  }

  /** Repeats a call that fails with "redis_unavailable". */
  async run<T>(call: () => T | Promise<T>, signal?: AbortSignal): Promise<T> {
    for (let isRepeated = false; ; isRepeated = true) {
      try {
        const result = await call();
        if (isRepeated) this.#lastFailureMs = -Infinity;
        return result;
      } catch (error) {
        const needsRedis = error instanceof QueueError && error.code === "redis_unavailable";
        if (!needsRedis || !(await this.#pause()) || signal?.aborted === true) throw error;
      }
    }
  }

  /** Items of a submission fail individually, so only those are submitted again. */
  async submit(
    leader: Pick<LeaderTaskOperations, "submit">,
    request: SubmitTasksRequest,
    timeoutMs: number,
  ): Promise<SubmitTaskResult[]> {
    const deadlineMs = performance.now() + timeoutMs;
    let results = await leader.submit(request, timeoutMs);
    if (!results.some(({ outcome }) => outcome?.$case === "refused")) return results;
    let positions = repeatablePositions(request.items, results);
    while (positions.length > 0 && (await this.#pause()) && performance.now() < deadlineMs) {
      const items = positions.flatMap((position) => request.items[position] ?? []);
      // A failure of this call must not hide the items that were accepted before.
      const repeated = await leader
        .submit({ ...request, items, resend: true, atomic: false }, deadlineMs - performance.now())
        .catch(() => undefined);
      if (repeated === undefined)
        throw new QueueError("outcome_unknown", "the submission was interrupted");
      // A task that may exist must not be reported as rejected.
      const merged = mergeResults(results, positions, repeated);
      results = results.map((before, at) => {
        const after = merged[at] ?? before;
        return codeOf(after) === "redis_unavailable" ? before : after;
      });
      positions = repeatablePositions(request.items, results);
      if (positions.length === 0) this.#lastFailureMs = -Infinity;
    }
    return results;
  }

  /** Records a failure. Resolves with whether to try again. */
  async #pause(): Promise<boolean> {
    const nowMs = performance.now();
    if (nowMs - this.#lastFailureMs > this.#waitMs) this.#outageStartMs = nowMs;
    this.#lastFailureMs = nowMs;
    return nowMs - this.#outageStartMs < this.#waitMs && sleep(RETRY_EVERY_MS, true);
  }
}

function codeOf({ outcome }: SubmitTaskResult): string | undefined {
  return outcome?.$case === "refused" ? outcome.value.code : undefined;
}

/** Omits an item if a later one with its concurrency key was accepted, because they would run out of order. */
function repeatablePositions(
  items: readonly SubmitTaskRequest[],
  results: readonly SubmitTaskResult[],
): number[] {
  const codes = results.map(codeOf);
  const lastAccepted = new Map<string, number>();
  items.forEach(({ concurrencyKey = "" }, at) => {
    if (concurrencyKey !== "" && codes[at] === undefined) lastAccepted.set(concurrencyKey, at);
  });
  return items.flatMap(({ id, concurrencyKey = "" }, at) => {
    // This item is in the log, but Redis has not reported whether its key was free.
    if (codes[at] === "outcome_unknown") return id === "" ? [] : [at];
    const isOvertaken = (lastAccepted.get(concurrencyKey) ?? 0) > at;
    return codes[at] === "redis_unavailable" && !isOvertaken ? [at] : [];
  });
}
