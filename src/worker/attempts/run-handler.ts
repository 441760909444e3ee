// Runs a handler in the current thread, from parsing the task's data to serializing its outcome.
import { withHandlerFields } from "../../contract/resources/submission.js";
import { REDIS_FULL } from "../../contract/worker-protocol.js";
import type { TaskFailure } from "../../gen/mesh/v1/worker_service.js";
import { writerTracker } from "../../rpc/calls/writer-tracker.js";
import { takesJsonText } from "./text-handlers.js";
import { AttemptContext } from "./attempt-context.js";
import {
  type HandledTask,
  NonRetryableError,
  type TaskHandler,
  type WorkerMiddleware,
} from "./handler.js";
import {
  type AttemptResult,
  describeThrown,
  failure,
  failureOf,
  handedBack,
  resultOf,
} from "./outcome.js";
import type { TaskAssignment } from "./executor/attempt.js";
import type { RunAttempt } from "./handler-run.js";
import { isLate, UNSTARTED_RESULT } from "./start-deadline.js";
import { workflowOptionsOf } from "./workflow/declaration.js";

/** Captured because handlers may replace JSON.parse. */
const { parse } = JSON;

export interface RunHandlerOptions extends RunAttempt {
  readonly handler: TaskHandler;
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs: () => number;
  /** Wraps the handler. Default: it is called directly. */
  readonly around?: AroundHandler | undefined;
  /** Outermost first. */
  readonly middleware?: readonly WorkerMiddleware[] | undefined;
}

/** Calls `run`, which runs the handler, and returns its result. */
export type AroundHandler = (assignment: TaskAssignment, run: () => unknown) => unknown;

/** The failure to report for each error of `requireStorable`. */
const unusableResultFailures = new WeakMap<object, TaskFailure>();

const MAX_LOGGED_STEPS = 10;

/** The outcome of an aborted attempt. */
const ABORTED_RESULT = handedBack("it was told to stop");

/**
 * Runs one attempt. Its synchronous part runs before this returns. Never rejects. After a stop order, only a
 * successful result can be reported. See `StopOrder.voidsResult`.
 */
export async function runHandler(options: RunHandlerOptions): Promise<AttemptResult> {
  const { assignment, stopOrder } = options;
  let data: unknown;
  try {
    const json = assignment.dataJson || "null";
    data = takesJsonText(options.handler) ? json : parse(json);
  } catch {
    return { kind: "failure", failure: failure("BadData", "the task's data is not JSON", false) };
  }
  // This is checked last, in the handler's thread, because a pause may have been acknowledged after the start
  // deadline.
  if (isLate(assignment)) return UNSTARTED_RESULT;
  const context = new AttemptContext(options);
  const { run } = context;
  const untrack = writerTracker.add(run, assignment.type);
  try {
    const defaults = workflowOptionsOf(options.handler);
    const reading = defaults && run.workflow.configure(defaults);
    if (reading !== undefined) await reading;
    const value = await callHandler(options, data, context);
    // Serializing runs the user's toJSON and takes time, so skip it if the result will be discarded.
    if (stopOrder.voidsResult) return ABORTED_RESULT;
    if (run.ending?.kind === "failed") throw run.ending.error;
    return run.ending ?? resultOf(value);
  } catch (thrown) {
    // Throwing in response to an abort is not a task failure.
    if (stopOrder.voidsResult) return ABORTED_RESULT;
    // Middleware cannot replace the error with which a run has ended.
    const ended = run.ending?.kind === "failed" ? run.ending : undefined;
    const error = ended === undefined ? thrown : ended.error;
    return run.isRejectedWrite(error) ? handedBack(REDIS_FULL) : failureResult(error, context);
  } finally {
    untrack();
    context.close();
    if (context.output?.holding !== undefined) await context.output.holding;
    // The task stays running until this returns, which holds its key under any leader.
    const stragglers = assignment.keepsSlot === true && run.usedWorkflow?.stragglers;
    if (stragglers && stragglers.size > 0) await stragglers.wait();
  }
}

function failureResult(error: unknown, { run, context }: AttemptContext): AttemptResult {
  const taskFailure = unusableResultFailures.get(error as object) ?? failureOf(error);
  const workflow = run.usedWorkflow;
  if (workflow === undefined) return { kind: "failure", failure: taskFailure };
  const failed = workflow.failuresIn(error);
  const failedSteps = failed.slice(0, MAX_LOGGED_STEPS).map(({ name }) => name);
  for (const step of failedSteps) context.log.error(`step "${step}" failed`);
  return {
    kind: "failure",
    ...(failed.length > 0 && { failedSteps }),
    failure: {
      ...taskFailure,
      ...((failed.length > 0 || workflow.isStopped) && { retryable: false }),
      ...(workflow.resetsAttempts && { resetsAttempts: true }),
    },
  };
}

/** Captured because handlers may replace globals. */
const OriginalDate = Date;

function callHandler(
  options: RunHandlerOptions,
  data: unknown,
  context: AttemptContext,
): Promise<unknown> {
  const { assignment, around } = options;
  const { taskId: id, type, attempt } = assignment;
  const createdAt = new OriginalDate(assignment.createdAtMs ?? options.nowMs());
  const task = withHandlerFields(assignment, { id, type, data, attempt, createdAt });
  if (around === undefined) return runChain(options, task, context, 0);
  return Promise.resolve(around(assignment, () => runChain(options, task, context, 0)));
}

/** Runs the middleware from `index` on, and then the handler. */
function runChain(
  options: RunHandlerOptions,
  task: HandledTask,
  attempt: AttemptContext,
  index: number,
): Promise<unknown> {
  const { handler } = options;
  const middleware = options.middleware?.[index];
  if (middleware === undefined)
    return attempt.run.enter(index, () => handler(task, attempt.context));
  return attempt.run.enter(index, async () => {
    let result: unknown;
    const next = async (): Promise<unknown> => {
      try {
        result = await runChain(options, task, attempt, index + 1);
      } catch (error) {
        // Error reporters skip the failures that will be retried.
        const workflow = attempt.run.usedWorkflow;
        if (workflow !== undefined) {
          const { attempt: number, maxAttempts } = options.assignment;
          const isFinal = workflow.isStopped || workflow.failuresIn(error).length > 0;
          const isLast = (workflow.resetsAttempts ? 1 : number) >= maxAttempts;
          Object.assign(attempt.context, { isLastAttempt: isFinal || isLast });
        }
        throw error;
      }
      if (index + 1 === options.middleware?.length) requireStorable(result);
      return result;
    };
    try {
      const returned = await middleware(task, attempt.context, next);
      return returned === undefined ? result : returned;
    } catch (error) {
      if (!attempt.context.isSuspended) throw error;
      // Middleware that expects a result must not turn every wait into a failure.
      attempt.context.log.error(
        `middleware failed after the task was suspended: ${describeThrown(error)}`,
      );
      return undefined;
    }
  });
}

/**
 * Throws if the result cannot be stored, which would make the task dead. Middleware can then report the result,
 * or convert it from `error.result`.
 */
function requireStorable(result: unknown): void {
  const stored = resultOf(result);
  if (stored.kind === "result") return;
  const error = new NonRetryableError(stored.failure.error?.message);
  unusableResultFailures.set(error, stored.failure);
  // Not enumerable, so that error reporters do not upload it.
  throw Object.defineProperty(error, "result", { value: result });
}
