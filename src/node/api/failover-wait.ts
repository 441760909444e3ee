// Holds calls that need Redis until it is back, so that a failover is a pause instead of an error. All calls share
// one budget per outage, so they fail fast in a long one. A repeated call is what a client's resend would be.
import { setTimeout as sleep } from "node:timers/promises";
import { QueueError } from "../../contract/errors.js";
import {
  type SubmitTaskRequest,
  type SubmitTaskResult,
  SubmitTasksRequest,
} from "../../gen/mesh/v1/task_service.js";
import { mergeResults } from "../../rpc/calls/responses.js";
import { OutageClock } from "../../rpc/transport/outage-clock.js";
import type { LeaderTaskOperations } from "./handlers.js";
import { type CallContext, timeLeftMs } from "./server/unary-call.js";

/** "behind": Redis responds, but the leader has yet to bring it up to date. */
export type RedisCondition = "ready" | "behind" | "unreachable";

const RETRY_EVERY_MS = 100;
/** While Redis is unreachable, a retry can only find a new leader. */
const UNREACHABLE_RETRY_MS = 500;
/** An outage ends once Redis has been ready for this long. A failover has brief successes, and calls must drain. */
const SETTLE_MS = 3_000;
/** Added to the budget if Redis has returned within it. */
const CATCH_UP_MS = 5_000;
/** Further calls fail immediately. This leaves half of `MAX_LEADER_CALLS` to calls that need no Redis. */
export const MAX_HELD_CALLS = 5_000;
export const MAX_HELD_BYTES = 128 * 1_048_576;

/** Resolves with whether to try again. */
type Pause = () => Promise<boolean>;

export class FailoverWait {
  /** For the calls of this node's own handlers. */
  readonly clock = new OutageClock();
  #condition: RedisCondition = "ready";
  #outage: { readonly endMs: number; lastFaultMs: number; catchUpMs: number } | undefined;
  #heldCalls = 0;
  #heldBytes = 0;

  constructor(readonly budgetMs: number) {}

  /** How much longer calls wait in the current outage. 0 if there is none. */
  get announcedMs(): number {
    if (this.#outage === undefined) return 0;
    const { endMs, catchUpMs } = this.#outage;
    return Math.max(0, Math.ceil(endMs + catchUpMs - performance.now()));
  }

  /** Call it several times per second. */
  observe(condition: RedisCondition): void {
    const nowMs = performance.now();
    const hasReturned = this.#condition === "unreachable" && condition !== "unreachable";
    if (hasReturned && this.#outage !== undefined) this.#outage.catchUpMs = CATCH_UP_MS;
    this.#condition = condition;
    if (condition !== "ready") {
      this.#outage ??= { endMs: nowMs + this.budgetMs, lastFaultMs: nowMs, catchUpMs: 0 };
      this.#outage.lastFaultMs = nowMs;
    } else if (nowMs - (this.#outage?.lastFaultMs ?? 0) >= SETTLE_MS) this.#outage = undefined;
    this.clock.announce(this.announcedMs);
  }

  /**
   * Repeats a call that fails with "redis_unavailable".
   * @param call receives the time that it has waited
   * @param bytesOf returns the size of the request
   */
  run<T>(
    call: (waitedMs: number) => T | Promise<T>,
    signal?: AbortSignal,
    bytesOf = () => 0,
  ): Promise<T> {
    const startedAtMs = performance.now();
    const isAwaited = (): boolean => signal?.aborted !== true;
    return this.#holding(isAwaited, bytesOf, async (pause) => {
      for (let waitedMs = 0; ; waitedMs = performance.now() - startedAtMs) {
        try {
          return await call(waitedMs);
        } catch (error) {
          const needsRedis = error instanceof QueueError && error.code === "redis_unavailable";
          if (!needsRedis || !(await pause())) throw error;
        }
      }
    });
  }

  /** Items of a submission fail individually, so only those are submitted again. */
  async submit(
    leader: Pick<LeaderTaskOperations, "submit">,
    request: SubmitTasksRequest,
    context: Pick<CallContext, "signal" | "deadlineMs">,
  ): Promise<SubmitTaskResult[]> {
    const timeoutMs = timeLeftMs(context);
    const submit = (part: SubmitTasksRequest) => leader.submit(part, timeoutMs, "keep-key-order");
    let results = await submit(request);
    if (!results.some(({ outcome }) => outcome?.$case === "refused")) return results;
    const isAwaited = (): boolean =>
      !context.signal.aborted && (request.waitsForRedis === true || timeLeftMs(context) > 0);
    const bytesOf = (): number => SubmitTasksRequest.encode(request).finish().length;
    return this.#holding(isAwaited, bytesOf, async (pause) => {
      for (;;) {
        const positions = repeatablePositions(request.items, results);
        if (positions.length === 0 || !(await pause())) return results;
        const items = positions.flatMap((position) => request.items[position] ?? []);
        // A failure of this call must not hide the items that were accepted before.
        const repeated = await submit({ ...request, items, resend: true, atomic: false }).catch(
          () => undefined,
        );
        if (repeated === undefined)
          throw new QueueError("outcome_unknown", "the submission was interrupted");
        // A task that may exist must not be reported as rejected.
        const merged = mergeResults(results, positions, repeated);
        results = results.map((before, at) => {
          const after = merged[at] ?? before;
          return codeOf(after) === "redis_unavailable" ? before : after;
        });
      }
    });
  }

  /** The call counts against the limits from its first pause until it finishes. */
  async #holding<T>(
    isAwaited: () => boolean,
    bytesOf: () => number,
    call: (pause: Pause) => Promise<T>,
  ): Promise<T> {
    let held: { readonly bytes: number; readonly sinceMs: number } | undefined;
    const pause: Pause = async () => {
      // A call can fail before the node notices the outage, or because Redis is only slow.
      const waitedMs = held === undefined ? 0 : performance.now() - held.sinceMs;
      if (this.#outage === undefined ? waitedMs >= this.budgetMs : this.announcedMs === 0)
        return false;
      if (held === undefined) {
        if (this.#heldCalls >= MAX_HELD_CALLS || this.#heldBytes >= MAX_HELD_BYTES) return false;
        held = { bytes: bytesOf(), sinceMs: performance.now() };
        this.#heldCalls += 1;
        this.#heldBytes += held.bytes;
      }
      await sleep(this.#condition === "unreachable" ? UNREACHABLE_RETRY_MS : RETRY_EVERY_MS);
      return isAwaited();
    };
    try {
      return await call(pause);
    } finally {
      if (held !== undefined) this.#heldCalls -= 1;
      this.#heldBytes -= held?.bytes ?? 0;
    }
  }
}

function codeOf({ outcome }: SubmitTaskResult): string | undefined {
  return outcome?.$case === "refused" ? outcome.value.code : undefined;
}

function repeatablePositions(
  items: readonly SubmitTaskRequest[],
  results: readonly SubmitTaskResult[],
): number[] {
  const codes = results.map(codeOf);
  return items.flatMap(({ id }, at) => {
    // This item is in the log, but Redis has not reported whether its key was free.
    if (codes[at] === "outcome_unknown") return id === "" ? [] : [at];
    return codes[at] === "redis_unavailable" ? [at] : [];
  });
}
