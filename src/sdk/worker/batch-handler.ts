// The API of batch handlers, and the rules for one call of such a handler.
import { rejectUnknownOptions } from "../../contract/input/nearest.js";
import { BATCH_LIMITS, FALLBACK_TYPE } from "../../contract/worker-protocol.js";
import type { BatchType } from "../../gen/mesh/v1/batch.js";
import { isObject } from "../../rpc/calls/option-rules.js";
import {
  type HandledTask,
  type HandlerContext,
  RetryAfterError,
  TaskSnoozed,
} from "../../worker/attempts/handler.js";
import { UnusableResult } from "../../worker/attempts/outcome.js";
import { validateDuration } from "../../worker/attempts/workflow/arguments.js";
import { workflowOptionsOf } from "../../worker/attempts/workflow/declaration.js";

export interface BatchOptions {
  /** Maximum tasks in a call, 1 to 1,000. */
  readonly size: number;
  /** How long a batch that is not full waits for more tasks, up to 60,000 milliseconds. Default: 0. */
  readonly waitMs?: number | undefined;
}

/** A task of a batch. If its `signal` is aborted, its outcome is ignored. */
export interface BatchTask<Data = unknown>
  extends HandledTask, Pick<HandlerContext, "signal" | "fence" | "log" | "progress" | "stream"> {
  readonly data: Data;
}

/** `retryAfter` and `snooze` apply to every task. A batch has no steps or children. */
export interface BatchContext extends Pick<HandlerContext, "retryAfter" | "snooze" | "limits"> {
  /** Aborted once the signals of all tasks are. */
  readonly signal: AbortSignal;
}

/** What a handler without `return` returns. */
type NoOutcomes = ReturnType<() => void>;
type Outcomes<Returned> =
  | readonly (Returned | Error)[]
  | readonly PromiseSettledResult<Returned>[]
  | (undefined extends Returned ? NoOutcomes : never);

/**
 * Returns one outcome for each task, in order: its result, or an `Error` that fails only that task. The result of
 * `Promise.allSettled` is such a list. Returning nothing completes them all, and throwing fails an attempt of each.
 */
export type BatchHandler<Data = unknown, Returned = unknown> = (
  tasks: readonly BatchTask<Data>[],
  context: BatchContext,
) => Outcomes<Returned> | Promise<Outcomes<Returned>>;

/** A handler that takes its tasks in batches. A batch uses one slot. */
export interface Batched<Data = unknown, Returned = unknown> {
  readonly batch: BatchOptions;
  readonly handler: BatchHandler<Data, Returned>;
}

/** @throws TypeError naming the invalid option */
export function batchTypeOf(type: string, batched: Batched): BatchType {
  const field = `handlers.${type}`;
  const { batch, handler } = isObject(batched) ? batched : ({} as Partial<Batched>);
  if (typeof handler !== "function" || !isObject(batch))
    throw new TypeError(`${field} must be a function, or { batch: { size }, handler }`);
  rejectUnknownOptions(field, batched, ["batch", "handler"]);
  rejectUnknownOptions(`${field}.batch`, batch, ["size", "waitMs"]);
  if (type === FALLBACK_TYPE)
    throw new TypeError(`${field} cannot take batches: give the type a handler of its own`);
  if (workflowOptionsOf(handler) !== undefined)
    throw new TypeError(`${field} cannot be a workflow, because a batch has no steps`);
  const checked = (name: keyof BatchOptions, min: number): number => {
    const value = batch[name] ?? 0;
    const max = BATCH_LIMITS[name];
    if (Number.isInteger(value) && value >= min && value <= max) return value;
    throw new TypeError(`${field}.batch.${name} must be a whole number from ${min} to ${max}`);
  };
  return { type, size: checked("size", 1), waitMs: checked("waitMs", 0) };
}

export interface BatchMember {
  readonly task: HandledTask;
  readonly context: HandlerContext;
}

/**
 * Returns one outcome for each member.
 * @throws whatever fails the whole batch; TaskSnoozed if the handler has snoozed, even if it caught that error
 */
export async function callBatch(
  handler: BatchHandler,
  members: readonly BatchMember[],
): Promise<readonly PromiseSettledResult<unknown>[]> {
  let signal: AbortSignal | undefined;
  let snoozed: TaskSnoozed | undefined;
  const context: BatchContext = {
    get signal() {
      return (signal ??= abortedWithAll(members.map((member) => member.context.signal)));
    },
    limits: {
      block: async (name, delay) => {
        const live = members.find((member) => !member.context.signal.aborted) ?? members[0];
        await live?.context.limits.block(name, delay);
      },
    },
    retryAfter: (delay, message) => {
      throw new RetryAfterError(delay, message);
    },
    snooze: (ms) => {
      throw (snoozed = new TaskSnoozed(validateDuration("ctx.snooze: ms", ms)));
    },
  };
  // Outcomes are matched by position, so the handler must not reorder the list.
  const tasks = Object.freeze(members.map(batchTaskOf));
  let outcomes: unknown;
  try {
    outcomes = await handler(tasks, context);
  } catch (error) {
    throw snoozed ?? error;
  }
  if (snoozed !== undefined) throw snoozed;
  const list = outcomes === undefined ? tasks.map(() => undefined) : outcomes;
  if (Array.isArray(list) && list.length === tasks.length) return settledOutcomes(Array.from(list));
  const returned = Array.isArray(list) ? `a list of ${list.length}` : "no list";
  throw new UnusableResult(
    `the handler returned ${returned} for a batch of ${tasks.length}: return one outcome for each task, in order`,
  );
}

function settledOutcomes(outcomes: readonly unknown[]): readonly PromiseSettledResult<unknown>[] {
  return outcomes.every(isSettled) ? outcomes : outcomes.map(settledOf);
}

function isSettled(outcome: unknown): outcome is PromiseSettledResult<unknown> {
  if (!isObject(outcome) || !("status" in outcome) || Object.keys(outcome).length !== 2)
    return false;
  return (
    (outcome.status === "fulfilled" && "value" in outcome) ||
    (outcome.status === "rejected" && "reason" in outcome)
  );
}

function settledOf(outcome: unknown): PromiseSettledResult<unknown> {
  return outcome instanceof Error || Error.isError(outcome)
    ? { status: "rejected", reason: outcome }
    : { status: "fulfilled", value: outcome };
}

/** A signal is costly, so it is created when the handler reads it. */
class LazySignal {
  readonly #context: HandlerContext;

  constructor(context: HandlerContext) {
    this.#context = context;
  }

  get signal(): AbortSignal {
    return this.#context.signal;
  }
}

function batchTaskOf({ task, context }: BatchMember): BatchTask {
  const { fence, log, progress, stream } = context;
  return Object.assign(new LazySignal(context), task, { fence, log, progress, stream });
}

function abortedWithAll(signals: readonly AbortSignal[]): AbortSignal {
  const controller = new AbortController();
  let remaining = signals.length;
  for (const signal of signals) {
    const onAbort = (): void => {
      if ((remaining -= 1) === 0) controller.abort(signal.reason);
    };
    if (signal.aborted) onAbort();
    else signal.addEventListener("abort", onAbort, { once: true });
  }
  return controller.signal;
}
