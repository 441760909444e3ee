// Runs a handler in the current thread, from parsing the task's data to serializing its outcome.
import { wakeEventOf } from "../../contract/input/request-limits.js";
import { withHandlerFields } from "../../contract/resources/submission.js";
import { REDIS_FULL } from "../../contract/worker-protocol.js";
import type { Suspension } from "../../gen/mesh/v1/steps.js";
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
import type { PlacedAttempt, SendWake } from "./executor/handler-place.js";
import { type Interruption, StartedAsWorkflow } from "./replay/run-state.js";
import { isLate, UNSTARTED_RESULT } from "./start-deadline.js";
import { type ThreadRuns, threadRuns } from "./steps/thread-runs.js";
import { enableTimerHook } from "./steps/timer-hook.js";
import { monotonicMs } from "./real-time.js";
import { workflowOptionsOf } from "./workflow/declaration.js";

// Holds this thread's suspended runs that may continue in place when their task is assigned here again.
//
// Most suspended runs are not held. Nothing refers to them, so they are garbage-collected unless a native timer
// or I/O can still resume them.

/** Beyond these limits a run is dropped, and its task is replayed. */
const MAX_RUNS = 10_000;
const MAX_AGE_MS = 600_000;

interface Entry<Run> {
  readonly fence: number;
  readonly deref: () => Run | undefined;
  readonly atMs: number;
}

class ResumableRuns<Run extends object> {
  /** By task ID, oldest first. */
  readonly #runs = new Map<string, Entry<Run>>();

  /** Keeps a run that has become active again and is waiting for its task. */
  hold(taskId: string, fence: number, run: Run): void {
    this.#add(taskId, fence, () => run);
  }

  /** Keeps a weak reference to a run, which is continued only if something else keeps it alive. */
  holdWeakly(taskId: string, fence: number, run: Run): void {
    if (this.#runs.get(taskId)?.fence !== fence) this.#add(taskId, fence, weakGetter(run));
  }

  has(taskId: string): boolean {
    return this.#runs.has(taskId);
  }

  take(taskId: string): Run | undefined {
    const entry = this.#runs.get(taskId);
    this.#runs.delete(taskId);
    return entry?.deref();
  }

  #add(taskId: string, fence: number, deref: () => Run | undefined): void {
    if (fence < (this.#runs.get(taskId)?.fence ?? 0)) return;
    const atMs = monotonicMs();
    this.#runs.delete(taskId);
    this.#runs.set(taskId, { fence, deref, atMs });
    for (const [oldest, entry] of this.#runs) {
      if (this.#runs.size <= MAX_RUNS && atMs - entry.atMs < MAX_AGE_MS) break;
      this.#runs.delete(oldest);
    }
  }
}

function weakGetter<Run extends object>(run: Run): () => Run | undefined {
  const reference = new WeakRef(run);
  return () => reference.deref();
}

/** Captured because handlers may replace JSON.parse. */
const { parse } = JSON;

export interface RunHandlerOptions extends PlacedAttempt {
  readonly handler: TaskHandler;
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs: () => number;
  /** Wraps the handler. Default: it is called directly. */
  readonly around?: AroundHandler | undefined;
  /** Sends the wake event of a suspended run. It is called after that run's attempt has been reported. */
  readonly wake?: SendWake | undefined;
  /** Default: those of this thread. */
  readonly thread?: ThreadRuns | undefined;
  /** Outermost first. */
  readonly middleware?: readonly WorkerMiddleware[] | undefined;
}

/** Calls `run`, which runs the handler, and returns its result. */
export type AroundHandler = (assignment: TaskAssignment, run: () => unknown) => unknown;

/** The failure to report for each error of `requireStorable`. */
const unusableResultFailures = new WeakMap<object, TaskFailure>();

const resumableRuns = new ResumableRuns<AttemptContext>();
/** The runs that were suspended during a step's backoff, or while they waited for a limiter. */
const parkedRuns = new ResumableRuns<AttemptContext>();

/** Whether any run of a task type has used steps in this thread. If none has, the type's timers are not observed. */
const usesSteps = Object.create(null) as Record<string, boolean | undefined>;

const MAX_LOGGED_STEPS = 10;

/** The outcome of an aborted attempt. */
const ABORTED_RESULT = handedBack("it was told to stop");

/**
 * Runs one attempt. Its synchronous part runs before this returns. Never rejects. After a stop order, only a
 * successful result can be reported. See `StopOrder.voidsResult`.
 */
export async function runHandler(
  options: RunHandlerOptions,
  workflow = workflowOptionsOf(options.handler),
): Promise<AttemptResult> {
  const { assignment, stopOrder, thread = threadRuns } = options;
  const { taskId, type } = assignment;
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
  // A replay would restart the native timers of such a task, so its runs continue in place if they can.
  const hasNativeWork = assignment.resumed === true && resumableRuns.has(taskId);
  const parkedContext = assignment.resumed === true ? parkedRuns.take(taskId) : undefined;
  const wokenContext = hasNativeWork ? resumableRuns.take(taskId) : undefined;
  const isParked = parkedContext?.run.steps.run.isBlocked === true;
  // The suspension has unwound any middleware, which may have closed what the handler uses.
  const suspendedContext =
    (isParked && !options.middleware?.length ? parkedContext : undefined) ?? wokenContext;
  const mayUseSteps = workflow !== undefined || (usesSteps[type] ?? options.handler.length > 1);
  const disableHook = mayUseSteps || assignment.resumed === true ? enableTimerHook() : undefined;
  const context =
    suspendedContext !== undefined && (await suspendedContext.continueIn(options))
      ? suspendedContext
      : new AttemptContext(options, disableHook !== undefined, wake);
  if (parkedContext !== context) parkedContext?.run.usedSteps?.run.close();
  if (wokenContext !== context) wokenContext?.run.usedSteps?.run.close();
  thread.onAttemptStarted();
  const untrack = writerTracker.add(context.run, context.run.trackingPeriod, type);
  try {
    // The task may have been cancelled during the wait above.
    if (suspendedContext !== undefined && stopOrder.isRequested) return ABORTED_RESULT;
    const reading = workflow && context.run.declareWorkflow(workflow);
    if (reading !== undefined) await reading;
    const value = await callHandler(options, data, context);
    // Serializing runs the user's toJSON and takes time, so skip it if the result will be discarded.
    if (stopOrder.voidsResult) return ABORTED_RESULT;
    const { interruption } = context.run;
    if (interruption?.kind === "diverged") throw interruption.error;
    if (interruption?.kind === "suspended") {
      if (hasNativeWork && interruption.isResumable)
        resumableRuns.holdWeakly(taskId, assignment.fence, context);
      const mayHoldLimiter = context.run.steps.run.isBlocked || thread.isLimited(type);
      if (mayHoldLimiter && interruption.isResumable)
        parkedRuns.holdWeakly(taskId, assignment.fence, context);
      return { kind: "suspended", suspension: suspensionOf(context, interruption) };
    }
    if (mayUseSteps && assignment.resumed === true) await recordEarlyReturn(context);
    return resultOf(value);
  } catch (error) {
    // Throwing in response to an abort is not a task failure.
    if (stopOrder.voidsResult) return ABORTED_RESULT;
    const { interruption } = context.run;
    if (interruption?.kind === "diverged" && interruption.error instanceof StartedAsWorkflow)
      return await runHandler(
        { ...options, assignment: { ...assignment, startByMs: undefined } },
        {},
      );
    if (context.run.isRejectedWrite(error)) return handedBack(REDIS_FULL);
    return failureResult(error, context);
  } finally {
    untrack();
    thread.onAttemptFinished();
    context.close();
    noteUseOfSteps(type, context.run.usedSteps?.run.hasSteps === true);
    disableHook?.();
    // The task stays running until this returns, which holds its key under any leader.
    const returned = context.run.usedSteps?.run.functions.waitForReturn();
    if (returned !== undefined) await returned;
  }
}

function failureResult(error: unknown, { run, context }: AttemptContext): AttemptResult {
  const taskFailure = unusableResultFailures.get(error as object) ?? failureOf(error);
  const steps = run.usedSteps;
  if (steps === undefined) return { kind: "failure", failure: taskFailure };
  const failedSteps = steps.workflow?.errors.failedSteps.slice(0, MAX_LOGGED_STEPS) ?? [];
  for (const step of failedSteps) context.log.error(`step "${step}" failed`);
  return {
    kind: "failure",
    ...(failedSteps.length > 0 && { failedSteps }),
    failure: {
      ...taskFailure,
      ...(steps.run.errors.isFinal(error) && { retryable: false }),
      ...(steps.run.resetsAttempts && { resetsAttempts: true }),
    },
  };
}

function wake(context: AttemptContext): void {
  const { assignment, wake: sendWake } = context.options;
  resumableRuns.hold(assignment.taskId, assignment.fence, context);
  sendWake?.(assignment.taskId, assignment.fence);
}

function suspensionOf(
  { run, options }: AttemptContext,
  { suspension, isResumable }: Extract<Interruption, { kind: "suspended" }>,
): Suspension {
  const { fence } = options.assignment;
  if (isResumable) return { ...suspension, events: [...suspension.events, wakeEventOf(fence)] };
  run.signal.throwIfAborted();
  return suspension;
}

function noteUseOfSteps(type: string, hasSteps: boolean): void {
  if (usesSteps[type] === true) return;
  usesSteps[type] = hasSteps;
  // A suspended run can start timers at any time, so the hook stays enabled.
  if (hasSteps) enableTimerHook();
}

/** A replay that returns before its first call has not read the steps that it passed. */
async function recordEarlyReturn({ run }: AttemptContext): Promise<void> {
  const { log, calls } = run.steps.run;
  if (log.isLoaded) return;
  await log.load().catch(() => undefined);
  await calls.recordUnused(true);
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
        const { run } = attempt.run.usedSteps ?? {};
        if (run !== undefined)
          Object.assign(attempt.context, {
            isLastAttempt: run.isLastAttempt || run.errors.isFinal(error),
          });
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
