// Joins the attempts of a batch into one call of their handler. Each runs as usual, with its own span, middleware and
// schemas, but its innermost handler only waits for the outcome of that call.
import { AsyncLocalStorage } from "node:async_hooks";
import { type TaskHandler, TaskSnoozed } from "../../worker/attempts/handler.js";
import { type AttemptResult, failureOf } from "../../worker/attempts/outcome.js";
import type { StopOrder } from "../../worker/attempts/stop-order.js";
import { type BatchHandler, type BatchMember, callBatch, isError } from "./batch-handler.js";

type Called =
  | { readonly kind: "returned"; readonly outcome: unknown }
  | { readonly kind: "snoozed"; readonly ms: number }
  /** `batchSize` is set if the error belongs to no single task. */
  | { readonly kind: "thrown"; readonly error: unknown; readonly batchSize?: number | undefined };

interface Waiting extends BatchMember {
  readonly stopOrder: StopOrder;
  readonly resolve: (called: Called) => void;
}

export class BatchRun {
  readonly #handler: BatchHandler;
  /** The call must not inherit what the middleware of one task has stored. */
  readonly #inInitialContext = AsyncLocalStorage.snapshot();
  readonly #waiting: Waiting[] = [];
  /** The attempts that have neither reached the handler nor finished, plus one until `seal`. */
  #expected = 1;

  constructor(handler: BatchHandler) {
    this.#handler = handler;
  }

  /** @param run runs an attempt with this innermost handler */
  async include(
    stopOrder: StopOrder,
    run: (handler: TaskHandler) => Promise<AttemptResult>,
  ): Promise<AttemptResult> {
    this.#expected += 1;
    let uncounted = 1;
    let batchSize: number | undefined;
    const arrive = (): void => {
      this.#expected -= uncounted;
      uncounted = 0;
      this.#callIfComplete();
    };
    const result = await run(async (task, context) => {
      const called = await new Promise<Called>((resolve) => {
        this.#waiting.push({ task, context, stopOrder, resolve });
        arrive();
      });
      if (called.kind === "snoozed") return context.snooze(called.ms);
      batchSize = called.kind === "thrown" ? called.batchSize : undefined;
      if (called.kind === "returned") return called.outcome;
      // Error reporters skip the failures that will be retried.
      if (batchSize !== undefined) Object.assign(context, { isLastAttempt: false });
      throw called.error;
    }).finally(arrive);
    return result.kind === "failure" ? { ...result, batchSize } : result;
  }

  /** Call it once every attempt is included. */
  seal(): void {
    this.#expected -= 1;
    this.#callIfComplete();
  }

  #callIfComplete(): void {
    if (this.#expected > 0 || this.#waiting.length === 0) return;
    const members: Waiting[] = [];
    for (const member of this.#waiting.splice(0)) {
      if (!member.stopOrder.isRequested) members.push(member);
      else member.resolve({ kind: "thrown", error: member.stopOrder.signal.reason });
    }
    if (members.length > 0) void this.#inInitialContext(() => this.#call(members));
  }

  async #call(members: readonly Waiting[]): Promise<void> {
    try {
      const outcomes = await callBatch(this.#handler, members);
      members.forEach(({ resolve }, index) => {
        const outcome = outcomes[index];
        resolve(
          isError(outcome) ? { kind: "thrown", error: outcome } : { kind: "returned", outcome },
        );
      });
    } catch (error) {
      const called = calledOf(error, members.length);
      for (const { resolve } of members) resolve(called);
    }
  }
}

/** A provider that asks for a delay must not get more calls in return, so such a batch is not split. */
function calledOf(error: unknown, size: number): Called {
  if (error instanceof TaskSnoozed) return { kind: "snoozed", ms: error.snoozeMs };
  const isSplit = size > 1 && failureOf(error).retryAfterMs === undefined;
  return { kind: "thrown", error, batchSize: isSplit ? size : undefined };
}
