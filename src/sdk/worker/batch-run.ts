// Joins the attempts of a batch into one call of their handler. Each runs as usual, with its own span, middleware and
// schemas, but its innermost handler only waits for the outcome of that call.
import { AsyncLocalStorage } from "node:async_hooks";
import { type TaskHandler, TaskSnoozed } from "../../worker/attempts/handler.js";
import { type AttemptResult, UnusableResult } from "../../worker/attempts/outcome.js";
import type { StopOrder } from "../../worker/attempts/stop-order.js";
import { type BatchHandler, type BatchMember, callBatch } from "./batch-handler.js";

type Called =
  | PromiseSettledResult<unknown>
  | { readonly status: "snoozed"; readonly ms: number }
  /** The call has thrown, and its error may quote the task of another tenant or application. */
  | { readonly status: "failed-with-others"; readonly reason: unknown };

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
    const arrive = (): void => {
      this.#expected -= uncounted;
      uncounted = 0;
      this.#callIfComplete();
    };
    let status: Called["status"] | undefined;
    const result = await run(async (task, context) => {
      const called = await new Promise<Called>((resolve) => {
        this.#waiting.push({ task, context, stopOrder, resolve });
        arrive();
      });
      ({ status } = called);
      if (called.status === "snoozed") return context.snooze(called.ms);
      if (called.status === "fulfilled") return called.value;
      throw called.reason;
    }).finally(arrive);
    return status === "failed-with-others" ? withholdError(result) : result;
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
      else
        member.resolve({ status: "rejected", reason: member.stopOrder.signal.reason as unknown });
    }
    if (members.length > 0) void this.#inInitialContext(() => this.#call(members));
  }

  async #call(members: readonly Waiting[]): Promise<void> {
    try {
      const outcomes = await callBatch(this.#handler, members);
      for (const [index, outcome] of outcomes.entries()) members[index]?.resolve(outcome);
    } catch (error) {
      const called = calledOf(error, members);
      for (const { resolve } of members) resolve(called);
    }
  }
}

function calledOf(error: unknown, members: readonly BatchMember[]): Called {
  if (error instanceof TaskSnoozed) return { status: "snoozed", ms: error.snoozeMs };
  const owners = new Set(members.map(({ task }) => `${task.queue}\n${task.concurrencyKey}`));
  const isPrivate = owners.size > 1 && !(error instanceof UnusableResult);
  return { status: isPrivate ? "failed-with-others" : "rejected", reason: error };
}

/** Only the error's name is stored with the task. */
function withholdError(result: AttemptResult): AttemptResult {
  if (result.kind !== "failure" || result.failure.error === undefined) return result;
  const { error } = result.failure;
  const message =
    "its batch failed, which also had tasks of other tenants or queues: see the worker's log";
  const failure = { ...result.failure, error: { name: error.name, message, stack: "" } };
  return { ...result, failure, withheldError: error };
}
