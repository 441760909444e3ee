// Implements the durable steps and waits of one run of a handler.
//
// An unfinished wait returns a promise that does not settle, so no `catch` block can mistake it for a failure.
import type { AsJson } from "../../../contract/task-types/index.js";
import { setTimeout as delay } from "node:timers/promises";
import { RESERVED_STEP_PREFIX, STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { StepKind, StepStatus, type Suspension } from "../../../gen/mesh/v1/steps.js";
import {
  AttemptAborted,
  type ChildrenOptions,
  type ChildTask,
  type EventOptions,
  type InvokeOptions,
  NonRetryableError,
  type StepContext,
  type StepOptions,
} from "../handler.js";
import type { WatchedWait } from "./open-waits.js";
import { failureOf } from "../outcome.js";
import { monotonicMs } from "../real-time.js";
import { type Call, isStep, labelFor, ReplayDivergedError } from "../replay/calls.js";
import { never, type RunOptions, RunState, WORKFLOW_MARKER } from "../replay/run-state.js";
import type { WorkflowOptions } from "../workflow/declaration.js";
import type { OnInvoking, PreparedRequest } from "../workflow/child-record.js";
import type { ChildReader } from "../workflow/child-results.js";
import { Patches } from "../workflow/patches.js";
import { placeholderFor } from "../workflow/rollback.js";
import { Workflow } from "../workflow/workflow.js";
import { type ChildrenWait, findCheckpoint } from "./children-wait.js";
import {
  backoffLingerMs,
  calledTwiceError,
  validateDuration,
  validatePolicy,
  validateTimeout,
  checkInvokeUndo,
  checkName,
  includesDescendants,
  needsWorkflowError,
  type StepPolicy,
  parseResult,
} from "./step-arguments.js";
import type { Failure } from "../replay/step-failures.js";
import type { StepFunction } from "./step-function.js";
import { keyOf, type StoredStep } from "./step-log.js";

/** Thrown by `ctx.snooze` to stop the handler. */
export class TaskSnoozed extends Error {
  override readonly name = "TaskSnoozed";

  constructor(readonly snoozeMs: number) {
    super(`the task is snoozed for ${snoozeMs} ms`);
  }
}

export interface SettledOutcome {
  readonly isThrown: boolean;
  readonly value: unknown;
}

interface Wait extends Pick<StoredStep, "kind" | "name"> {
  /** The name without its number. */
  readonly given?: string;
}

/** Finished waits that have no position yet sort after everything that has one, by finish time. */
const UNPOSITIONED_ORDER = 2 ** 32;
/** The marker value for a wait that timed out during a run, before the mesh reported the timeout. */
const TIMED_OUT = "true";
/** The maximum number of times that a replay repeats the last error of a step. */
const MAX_REPEATS = 1_000;
const TOO_MANY_STEPS = `ctx.step: a task is limited to ${STEP_LIMITS.steps} steps, and that many are running; move work into child tasks`;

export class Steps {
  readonly run: RunState;
  /** Undefined if the task has the rules of a plain handler. */
  workflow: Workflow | undefined;
  readonly #usedNames = new Set<string>();
  #patches: Patches | undefined;
  #isDeclared = false;
  #openSteps = 0;
  #tooManySteps: Error | undefined;

  constructor(options: RunOptions) {
    this.run = new RunState(options);
  }

  /**
   * Selects the rules of a workflow, unless the task has started without them.
   * @param hasChildren is omitted in a unit test, whose stored steps have no rules
   */
  declareWorkflow(
    options: WorkflowOptions,
    hasChildren?: () => Promise<boolean>,
  ): Promise<void> | undefined {
    const { run } = this;
    if (this.#isDeclared) return undefined;
    if (!run.calls.isEmpty)
      throw new NonRetryableError(
        "a step, wait or child came before the workflow; apply workflow() to the outermost handler",
      );
    this.#isDeclared = true;
    const start = (): Promise<void> | undefined =>
      (this.workflow = new Workflow(run, options, (extra) => this.snoozeFor(0, extra))).start();
    if (hasChildren === undefined || !run.options.store.isResumed) return start();
    return run.log.load().then(async () => {
      const isPlain =
        run.log.findMarker(WORKFLOW_MARKER) === undefined &&
        (run.log.steps.some(({ fence }) => fence !== 0) || (await hasChildren()));
      if (!isPlain) await start();
    });
  }

  step<Result>(
    name: string,
    run: (step: StepContext) => Result,
    options?: StepOptions<never>,
  ): Promise<AsJson<Awaited<Result>>> {
    return this.#releasable(() => this.#step(name, run, options as StepOptions | undefined));
  }

  /** @param prepare is that of the child's submission */
  invoke(
    reader: ChildReader,
    type: string,
    options: InvokeOptions | undefined,
    prepare: () => PreparedRequest<ChildTask>,
  ): Promise<unknown> {
    return this.#releasable(async () => {
      const { workflow } = this;
      this.#requireBetweenSteps("invoke");
      if (workflow === undefined) throw needsWorkflowError("ctx.invoke");
      const { undo, uniqueKey } = options ?? {};
      checkInvokeUndo(undo, uniqueKey);
      if (this.run.isInterrupted) return never();
      const send = prepare();
      const child = {
        type,
        undo,
        slot: send.child?.slot ?? "",
        mayBeShared: uniqueKey !== undefined,
      };
      const onInvoking: OnInvoking = (id) => workflow.invoked.onOpen({ ...child, id });
      const { id } = await this.#request(`submit "${type}"`, () => send, onInvoking);
      return parseResult(await workflow.childResult(reader, { ...child, id }));
    });
  }

  patched(name: string): boolean {
    const { run, workflow } = this;
    this.#requireBetweenSteps("patched");
    checkName("patched", name);
    if (!this.#isDeclared) throw needsWorkflowError("ctx.patched");
    const recorded = workflow?.path.calls ?? run.calls.recorded;
    return (this.#patches ??= new Patches(run, recorded, workflow?.children.traces)).decide(
      name,
      workflow?.inference,
    );
  }

  /** A call inside a step always settles. */
  #releasable<Value>(call: () => Promise<Value>): Promise<Value> {
    return this.run.isInStep ? call() : this.run.pending.watch(() => this.#skippable(call()));
  }

  #skippable<Value>(call: Promise<Value>): Promise<Value> {
    return this.workflow?.rollback === undefined ? call : call.catch(placeholderFor);
  }

  async #step<Result>(
    name: string,
    run: (step: StepContext) => Result,
    options: StepOptions | undefined,
  ): Promise<AsJson<Awaited<Result>>> {
    if (typeof run !== "function")
      throw new NonRetryableError("ctx.step takes a name and a function");
    checkName("step", name);
    // The mesh would reject them too, but only after all of them have run.
    if (this.#openSteps >= STEP_LIMITS.steps)
      throw (this.#tooManySteps ??= new NonRetryableError(TOO_MANY_STEPS));
    if (this.workflow !== undefined) {
      this.#openSteps += 1;
      try {
        return parseResult(await this.workflow.step(name, run, options)) as AsJson<Awaited<Result>>;
      } finally {
        this.#openSteps -= 1;
      }
    }
    const policy = options === undefined ? undefined : validatePolicy(options);
    if (policy?.undo !== undefined) throw needsWorkflowError("ctx.step: undo");
    const key = this.#claimName("step", { kind: StepKind.RUN, name });
    this.#openSteps += 1;
    try {
      const json = await (this.run.isInStep
        ? this.#runNested(name, run, policy)
        : this.#runWithRetries(name, run, policy));
      return parseResult(json) as AsJson<Awaited<Result>>;
    } catch (error) {
      this.#usedNames.delete(key);
      // A snooze inside a step is not a failure of that step.
      if (this.run.suspender.snoozeMs !== undefined && !this.run.isInStep) return await never();
      throw error;
    } finally {
      this.#openSteps -= 1;
    }
  }

  async sleep(name: string, ms: number): Promise<void> {
    const wait = this.#claimWait("sleep", StepKind.SLEEP, name);
    await this.#skippable(this.#wait(wait, validateDuration("ctx.sleep: ms", ms)));
  }

  waitForEvent<Value>(name: string, options: EventOptions = {}): Promise<Value | undefined> {
    const { workflow } = this;
    const start = (withTimeout: boolean): Promise<unknown> =>
      this.#skippable(this.#waitForNextEvent(name, withTimeout ? options : {}));
    const startTimeout = (): Promise<unknown> | undefined => {
      const timeoutMs = validateTimeout(options);
      if (timeoutMs === undefined || workflow === undefined) return undefined;
      const kind = StepKind.SLEEP;
      return this.#skippable(
        this.#wait(
          { kind, name: workflow.nameOf(kind, `${RESERVED_STEP_PREFIX}timeout:${name}`) },
          timeoutMs,
        ),
      );
    };
    return (workflow?.events.wait(name, { start, startTimeout }) ?? start(true)) as Promise<
      Value | undefined
    >;
  }

  async #waitForNextEvent(name: string, options: EventOptions): Promise<unknown> {
    const wait = this.#claimWait("waitForEvent", StepKind.EVENT, name);
    const { status, value } = await this.#wait(wait, validateTimeout(options));
    return status === StepStatus.TIMED_OUT ? undefined : (parseResult(value) ?? null);
  }

  /** @param start is called synchronously, and determines the children that the wait covers */
  async waitForChildren<Children>(
    options: ChildrenOptions | undefined,
    start: (descendants: boolean) => ChildrenWait<Children>,
  ): Promise<Children> {
    const { run } = this;
    this.#requireBetweenSteps("waitForChildren");
    const descendants = includesDescendants(options);
    if (run.suspender.isEnding) return never();
    const check = start(descendants);
    const call = run.begin("waitForChildren");
    const stored = findCheckpoint(run.log, Number.parseInt(call.key, 10));
    const admitted = this.workflow?.admitRequest(undefined, stored === undefined, call);
    try {
      if (admitted !== undefined) await admitted;
    } catch (error) {
      return placeholderFor(error);
    }
    this.workflow?.inference?.blame.onWait();
    const { value, position } = await this.#sendInOrder(call.label, check)
      .then((finished) => finished ?? this.#watch({ children: true, descendants, check }))
      .catch((error: unknown) => {
        run.finish(call);
        throw error;
      });
    call.stored = run.log.steps[position];
    await run.deliver(call, position);
    return value;
  }

  snooze(ms: number): never {
    if (this.workflow?.rollback !== undefined && !this.run.isInStep) throw new TaskSnoozed(ms);
    const error = new TaskSnoozed(this.snoozeFor(validateDuration("ctx.snooze: ms", ms)));
    for (let { scope } = this.run.functions; scope !== undefined; scope = scope.parent)
      scope.interruption = error;
    throw error;
  }

  /**
   * Makes a request whose response is not stored.
   * @param start is called synchronously. It returns the function that sends the request.
   */
  request<Value>(label: string, start: () => PreparedRequest<Value>): Promise<Value> {
    return this.#releasable(() => this.#request(label, start));
  }

  async #request<Value>(
    label: string,
    start: () => PreparedRequest<Value>,
    onInvoking?: OnInvoking,
  ): Promise<Value> {
    const { run, workflow } = this;
    const { isInStep } = run;
    workflow?.requireLiveScope();
    if (!isInStep && run.isInterrupted) return never();
    const send = start();
    if (!isInStep) run.beginRequest(label);
    const { child } = send;
    const admitted = child && workflow?.admitRequest(child, !workflow.children.has(child.slot));
    if (admitted !== undefined) await admitted;
    return isInStep ? send() : this.#sendInOrder(child?.identity ?? label, () => send(onInvoking));
  }

  /**
   * Called when the handler or a middleware has settled. Resolves once the run is idle, unless it is
   * interrupted first. Never rejects.
   * @returns the outcome to report, and whether any step functions are still running
   */
  async finishHandler(
    outcome: SettledOutcome,
    isOutermost: boolean,
  ): Promise<SettledOutcome & { readonly hasRunningSteps: boolean }> {
    const { run } = this;
    if (run.isAbandoned) return never();
    const thrown = outcome.isThrown ? { error: outcome.value } : undefined;
    if (this.workflow?.rollback !== undefined) return this.workflow.block(thrown);
    if (run.suspender.snoozeMs === undefined) await run.suspender.ensureResumed();
    if (!outcome.isThrown && !run.isInterrupted) await run.checkResult();
    if (isOutermost) this.workflow?.onSettled(thrown);
    if (this.run.isAbandoned) return never();
    const hasRunningSteps = !(await run.drain(outcome.isThrown || run.isInterrupted));
    if (run.isInterrupted) return never();
    if (isOutermost) await run.calls.recordUnused(!outcome.isThrown);
    if (!outcome.isThrown) return { ...outcome, hasRunningSteps };
    return {
      isThrown: true,
      value: await run.errors.onThrown(outcome.value, isOutermost),
      hasRunningSteps,
    };
  }

  async #sendInOrder<Value>(subject: string, send: () => Promise<Value>): Promise<Value> {
    const { run } = this;
    const id = this.workflow?.inference?.order.requestIdOf(subject) ?? "";
    const value = await run.turns.request(id, async () => {
      await run.ready();
      await run.recordRaces();
      return send();
    });
    return run.isInterrupted ? never() : value;
  }

  /** Suspends the run without using an attempt, once its steps have committed. Returns the delay. */
  snoozeFor(ms: number, fields?: Partial<Suspension>): number {
    const { suspender, failures, timers, races } = this.run;
    if (suspender.snoozeMs === undefined) {
      void suspender.ensureResumed()?.then(() => this.snoozeFor(ms, fields));
      if (suspender.isSuspended) return ms;
      suspender.snoozeMs = ms;
      suspender.snoozeFields = fields;
      this.run.sequencer?.close();
      timers.close();
      races.close();
      if (this.workflow === undefined)
        void suspender.track(() => failures.voidUnhandled(undefined));
    }
    suspender.check();
    return suspender.snoozeMs;
  }

  async #runWithRetries(
    name: string,
    run: StepFunction,
    policy: StepPolicy | undefined,
  ): Promise<string | undefined> {
    for (let attempt = 1; ; attempt += 1) {
      const outcome = await this.#attemptStep(name, run, policy);
      if (!("error" in outcome)) return outcome.value;
      if (policy?.maxAttempts === undefined) throw outcome.error;
      const { retryable, retryAfterMs = policy.backoffMs(attempt) } = failureOf(outcome.error);
      outcome.resetNoticed?.();
      const isAbandoned = this.run.failures.abandoned(name) !== undefined;
      if (attempt >= policy.maxAttempts || !retryable || isAbandoned) {
        this.run.failures.markExhausted(outcome);
        throw outcome.error;
      }
      const backoff = {
        kind: StepKind.SLEEP,
        name: `${RESERVED_STEP_PREFIX}backoff:${outcome.id}`,
      };
      await this.#wait(backoff, retryAfterMs, backoffLingerMs(retryAfterMs));
    }
  }

  /** Returns the stored outcome of this call of the step, or runs its function and stores one. */
  async #attemptStep(
    name: string,
    fn: StepFunction,
    policy: StepPolicy | undefined,
  ): Promise<Failure | Pick<StoredStep, "value">> {
    const { run } = this;
    if (run.suspender.isEnding) return never();
    const call = run.begin(labelFor({ kind: StepKind.RUN, name }));
    await run.ready();
    const failure = await run.failures.find(call, name);
    const stored = (call.stored ??= run.log.find(StepKind.RUN, name));
    const abandoned = stored === undefined ? run.failures.abandoned(name) : undefined;
    const outcome =
      failure ??
      stored ??
      (await (abandoned ? this.#repeat(abandoned) : this.#execute(call, name, fn, policy)));
    await run.deliver(call, outcome.position);
    if ("error" in outcome) outcome.turn = run.turns.number;
    return outcome;
  }

  /** A retry helper may try more often in a replay. If the earlier run stopped retrying, the step fails again. */
  async #repeat(failure: Failure): Promise<Failure> {
    failure.repeats = (failure.repeats ?? 0) + 1;
    if (failure.repeats <= MAX_REPEATS) return failure;
    this.run.diverge(
      new ReplayDivergedError(
        `an earlier run gave up on ${failure.call.label}, but this replay keeps calling it. ` +
          "Limit its retries, or retry the task from that step",
      ),
    );
    return await never();
  }

  async #execute(
    call: Call,
    name: string,
    fn: StepFunction,
    policy: StepPolicy | undefined,
  ): Promise<Failure | Pick<StoredStep, "value" | "position">> {
    const { run } = this;
    if (run.options.isDraining()) this.snoozeFor(0);
    if (run.suspender.isEnding) return never();
    await run.recordRaces();
    const startedAtMs = monotonicMs();
    try {
      const { value, durationMs } = await this.run.callFunction(name, fn, policy);
      const wasAbandoned = run.isAbandoned;
      run.checkChildren?.(name);
      if (run.isAbandoned !== wasAbandoned) return await never();
      call.isSettling = true;
      return {
        value,
        position: await run.log.append({ kind: StepKind.RUN, name, value, durationMs }),
      };
    } catch (error) {
      run.options.store.signal.throwIfAborted();
      const durationMs = Math.round(monotonicMs() - startedAtMs);
      if (this.run.suspender.isEnding) {
        if (!(error instanceof AttemptAborted || run.isInterrupted))
          await run.failures.storeVoided(name, error, durationMs);
        return never();
      }
      call.isSettling = true;
      return await run.failures.store(call, name, error, durationMs).catch(() => {
        run.finish(call);
        throw error;
      });
    }
  }

  /** A nested step is skipped along with its outer step, so it needs no turn and its errors are not replayed. */
  async #runNested(
    name: string,
    fn: StepFunction,
    policy: StepPolicy | undefined,
  ): Promise<string | undefined> {
    const { log, options } = this.run;
    const stored = this.run.beginNested(name);
    if (stored !== undefined) return stored.value;
    for (let attempt = 1; ; attempt += 1) {
      try {
        const { value, durationMs } = await this.run.callFunction(name, fn, policy);
        await log.append({ kind: StepKind.RUN, name, value, durationMs });
        return value;
      } catch (error) {
        if (!this.run.isInterrupted && !options.store.signal.aborted)
          await this.run.failures.storeVoided(name, error, 0);
        const { retryable, retryAfterMs = policy?.backoffMs(attempt) } = failureOf(error);
        if (attempt >= (policy?.maxAttempts ?? 1) || !retryable || error instanceof TaskSnoozed)
          throw error;
        await delay(retryAfterMs, undefined, { signal: options.store.signal });
      }
    }
  }

  async #wait(
    { given, ...wait }: Wait,
    durationMs: number | undefined,
    lingerMs?: number,
  ): Promise<Pick<StoredStep, "status" | "value">> {
    const { run } = this;
    if (run.suspender.isEnding) return never();
    const isSleep = wait.kind === StepKind.SLEEP;
    const call = run.begin(labelFor(wait), { name: given && labelFor({ ...wait, name: given }) });
    await run.ready();
    const stored = run.log.find(wait.kind, wait.name);
    if (this.workflow !== undefined) await this.workflow.admitWait(call, stored);
    let remainingMs = durationMs ?? Infinity;
    if (stored === undefined) {
      if (this.run.suspender.isEnding) return never();
      await run.log.append({ ...wait, value: "", durationMs });
    } else {
      const isFinished =
        stored.status !== StepStatus.WAITING ||
        run.log.findMarker(`order:${stored.position}`) !== undefined;
      if (isFinished) return this.#finishWait(call, (call.stored = stored));
      remainingMs = (stored.wakeAtMs ?? Infinity) - run.log.newestAtMs;
    }
    const step = await this.#watch({
      ...(isSleep ? { sleeps: [wait.name] } : { events: [wait.name] }),
      dueMs: monotonicMs() + remainingMs,
      lingerMs,
      check: async (find, isDue) => {
        const current = await find(wait);
        return isDue || current?.status !== StepStatus.WAITING ? current : undefined;
      },
    });
    const mayMissEvent =
      this.workflow !== undefined && !isSleep && step.status === StepStatus.WAITING;
    return this.#finishWait(call, mayMissEvent ? await this.#confirmTimeout(step) : step);
  }

  /** An event that arrived just in time belongs to this wait, and no later one gets it. Any such event precedes a new write. */
  async #confirmTimeout(step: StoredStep): Promise<StoredStep> {
    const { log, options } = this.run;
    await log.appendMarker(`due:${step.position}`);
    const current = (await options.store.list(true)).find((one) => keyOf(one) === keyOf(step));
    return { ...step, ...current, position: step.position };
  }

  #watch<Outcome>(wait: WatchedWait<Outcome>): Promise<Outcome> {
    return this.run.suspender.isEnding ? never() : this.run.waits.watch(wait);
  }

  /** A wait's position is that of its start, so a marker records its end if other calls were in progress. */
  async #finishWait(call: Call, step: StoredStep): Promise<Pick<StoredStep, "status" | "value">> {
    const { run } = this;
    const name = `order:${step.position}`;
    const marker = run.log.findMarker(name);
    const hasTimedOut =
      marker === undefined ? step.status === StepStatus.WAITING : marker.value === TIMED_OUT;
    const outcome = hasTimedOut ? { status: StepStatus.TIMED_OUT, value: undefined } : step;
    if (marker !== undefined) {
      await run.deliver(call, marker.position);
      return outcome;
    }
    const { calls, timers } = run;
    const deliveredBefore = calls.lastDelivered;
    const finishedAtMs = step.finishedAtMs ?? step.wakeAtMs ?? 0;
    await run.turns.waitForTurn(call, UNPOSITIONED_ORDER + finishedAtMs);
    if (run.isAbandoned) return never();
    const isAlone = calls.open.size === 1 && calls.lastDelivered === deliveredBefore;
    if (isAlone && call.stored !== undefined && !timers.isListed(call)) run.finish(call);
    else {
      const overtaken = [...calls.open.values()].filter(
        (one) => isStep(one) && !timers.isListed(one),
      );
      timers.recordOpen(overtaken.map(({ key }) => key));
      call.stored = undefined;
      call.isSettling = true;
      await run.deliver(call, await run.log.appendMarker(name, hasTimedOut ? TIMED_OUT : ""));
    }
    return outcome;
  }

  #claimWait(method: string, kind: StepKind, name: string): Wait {
    this.#requireBetweenSteps(method);
    checkName(method, name);
    if (this.workflow !== undefined)
      return { kind, name: this.workflow.nameOf(kind, name), given: name };
    this.#claimName(method, { kind, name });
    return { kind, name };
  }

  #requireBetweenSteps(method: string): void {
    const { scope } = this.run.functions;
    if (scope?.isRunning !== true) return;
    throw new NonRetryableError(
      `ctx.${method} cannot be called inside step "${scope.name}"; call it between steps`,
    );
  }

  #claimName(method: string, step: Wait): string {
    const key = keyOf(step);
    if (this.#usedNames.has(key)) throw calledTwiceError(method, step.name);
    this.#usedNames.add(key);
    return key;
  }
}
