// The durable methods of a handler's context.
import { Reversal } from "../../../gen/mesh/v1/workflow.js";
import {
  AttemptAborted,
  type EventOptions,
  type HandlerContext,
  NonRetryableError,
  type StepOptions,
  TaskSnoozed,
} from "../handler.js";
import {
  checkName,
  validateChild,
  validateChildrenWait,
  validateDate,
  validateDuration,
  validateInvoke,
  validateItems,
  validatePolicy,
  validateTimeout,
} from "./arguments.js";
import { ChildrenWait, Invocation, Submission } from "./child-calls.js";
import { Each } from "./each.js";
import type { Run } from "./run.js";
import type { Scope } from "./scope.js";
import type { StepFunction } from "./step-try.js";
import { NestedStep, Step } from "./step.js";
import { EventWait, Now, Patch, Sleep } from "./timed-calls.js";

export type DurableCalls = Pick<
  HandlerContext,
  | "step"
  | "each"
  | "sleep"
  | "sleepUntil"
  | "waitForEvent"
  | "now"
  | "submit"
  | "invoke"
  | "waitForChildren"
  | "patched"
  | "snooze"
>;

/** @param runOf returns the run of the calling code */
export function durableCalls(runOf: () => Run): DurableCalls {
  return {
    step: (name: string, fn: StepFunction, options: StepOptions<never> = {}) =>
      guarded(() => step(runOf(), name, fn, options as StepOptions)),
    each: (name, items, options, fn) =>
      guarded(() => {
        const scope = betweenSteps(runOf(), "each", name);
        if (typeof fn !== "function")
          throw new NonRetryableError("ctx.each takes a name, items, { key } and a function");
        const each = new Each(scope, name, validateItems(items, options), fn);
        const promise = scope.run.call(each);
        void each.process(options.concurrency ?? 1);
        return promise;
      }),
    sleep: (name, ms) =>
      guarded(() => {
        const scope = betweenSteps(runOf(), "sleep", name);
        const delayMs = validateDuration("ctx.sleep: ms", ms);
        return scope.run.call(new Sleep(scope, name, { delayMs }));
      }),
    sleepUntil: (name, date) =>
      guarded(() => {
        const scope = betweenSteps(runOf(), "sleepUntil", name);
        return scope.run.call(new Sleep(scope, name, { wakeAtMs: validateDate(date) }));
      }),
    waitForEvent: (name: string, options: EventOptions = {}) =>
      guarded(() => {
        const scope = betweenSteps(runOf(), "waitForEvent", name);
        return scope.run.call(new EventWait(scope, name, validateTimeout(options)));
      }),
    now: () => guarded(() => runOf().call(new Now(betweenSteps(runOf(), "now")))),
    submit: (type, data, options) =>
      guarded(() => {
        const scope = liveScope(runOf());
        const submission = new Submission(scope, validateChild(type, data, options));
        return scope.step?.include(submission.runNested()) ?? scope.run.call(submission);
      }),
    invoke: (type, data, options = {}) =>
      guarded(() => {
        const scope = betweenSteps(runOf(), "invoke");
        const policy = validateInvoke(options, scope.run.defaults);
        const { undo: _undo, final: _final, ...childOptions } = options;
        const spec = validateChild(type, data, childOptions);
        return scope.run.call(new Invocation(scope, spec, policy));
      }),
    waitForChildren: (options) =>
      guarded(() => {
        const scope = betweenSteps(runOf(), "waitForChildren");
        return scope.run.call(new ChildrenWait(scope, validateChildrenWait(options)));
      }),
    patched: (name) => {
      const scope = betweenSteps(runOf(), "patched", name);
      if (scope.run.options === undefined)
        throw new NonRetryableError("ctx.patched needs a handler that is wrapped in workflow()");
      return new Patch(scope, name).applies;
    },
    snooze: (ms) => {
      const { run, step: enclosing } = liveScope(runOf());
      const error = new TaskSnoozed(validateDuration("ctx.snooze: ms", ms));
      enclosing?.discard();
      run.noteStray();
      // In a rollback, the handler only shows the way to its undos.
      if (enclosing !== undefined || run.rollback === undefined) run.snooze(error.snoozeMs);
      throw error;
    },
  };
}

function step(run: Run, name: string, fn: StepFunction, options: StepOptions): Promise<unknown> {
  const scope = liveScope(run);
  if (typeof fn !== "function") throw new NonRetryableError("ctx.step takes a name and a function");
  checkName("step", name);
  const policy = validatePolicy(options, run.defaults);
  if (scope.step === undefined) return run.call(new Step(scope, name, fn, policy));
  if (policy.reversal === Reversal.UNDO || policy.reversal === Reversal.FINAL)
    throw new NonRetryableError(
      `ctx.step("${name}"): a nested step cannot have an undo or be final; move that to ${scope.step.step.label}`,
    );
  const nested = new NestedStep(scope, name, fn, policy);
  nested.start();
  return nested.promise;
}

/** @throws if the caller is the function of a step whose try is over */
function liveScope({ scope }: Run): Scope {
  if (scope.step?.isLive === false) throw new AttemptAborted("superseded");
  return scope;
}

function betweenSteps({ scope }: Run, method: string, ...names: string[]): Scope {
  for (const name of names) checkName(method, name);
  if (scope.step === undefined) return scope;
  throw new NonRetryableError(
    `ctx.${method} cannot be called inside ${scope.step.step.label}; call it between steps`,
  );
}

/** An `async` function would hide the call's own promise. */
export function guarded(call: () => Promise<unknown>): Promise<never> {
  try {
    return call() as Promise<never>;
  } catch (error) {
    return new Promise(() => {
      throw error;
    });
  }
}
