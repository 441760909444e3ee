// One run under the rules of a workflow. Every step, wait and child passes through here before it has an effect.
import { childStepOf } from "../../../contract/marker-names.js";
import { StepKind, StepStatus, type Suspension } from "../../../gen/mesh/v1/steps.js";
import { AttemptAborted, NonRetryableError, type StepOptions } from "../handler.js";
import { createInference } from "../inference/heuristics.js";
import type { Inference, NamedStep } from "../inference/inference.js";
import { type Call, labelFor, nameIn } from "../replay/calls.js";
import { never, type RunState, WORKFLOW_MARKER } from "../replay/run-state.js";
import { parseResult, serializeResult, validatePolicy } from "../steps/step-arguments.js";
import {
  canTakeArgument,
  outermostOf,
  type StepFunction,
  type StepScope,
} from "../steps/step-function.js";
import type { StoredStep } from "../steps/step-log.js";
import { ChildRecord, type Submission } from "./child-record.js";
import {
  type ChildReader,
  ChildResults,
  explainChildLimit,
  type InvokedChild,
} from "./child-results.js";
import type { WorkflowOptions } from "./declaration.js";
import { EventWaits } from "./event-waits.js";
import { FinalErrors } from "./final-errors.js";
import { InvokedChildren } from "./invoked-children.js";
import { type Effect, RecordedPath } from "./recorded-path.js";
import { firstPositionOf } from "./retry-gaps.js";
import { Rollback, type UnfinishedCall } from "./rollback.js";
import { Sequence } from "./sequence.js";
import { type Outcome, StepTries } from "./step-tries.js";
import { type Announcement, announcementsIn, generationsOf } from "./undo-record.js";
import { hasLostResult, unstorableError, unstoredIn } from "./unstored-results.js";

export class Workflow {
  readonly children: ChildRecord;
  readonly events = new EventWaits();
  readonly errors: FinalErrors;
  readonly inference: Inference | undefined;
  readonly invoked: InvokedChildren;
  readonly path: RecordedPath;
  /** Set if this run only undoes the task's steps. */
  readonly rollback: Rollback | undefined;
  readonly #run: RunState;
  readonly #defaults: StepOptions;
  readonly #snooze: (extra?: Partial<Suspension>) => void;
  readonly #tries: StepTries;
  readonly #top: Sequence;
  readonly #nested = new Map<StepScope, Sequence>();
  readonly #announced: ReadonlyMap<string, Announcement>;
  readonly #outerSteps: ReadonlySet<unknown>;
  #childResults: ChildResults | undefined;
  #isMarked: boolean;

  /** @param snooze hands the task back, without using an attempt */
  constructor(
    run: RunState,
    options: WorkflowOptions,
    snooze: (extra?: Partial<Suspension>) => void,
  ) {
    const { log } = run;
    const { maxAttempts, backoff } = run.options.task;
    this.#run = run;
    this.#snooze = snooze;
    this.#defaults = {
      timeoutMs: options.timeoutMs,
      maxAttempts: options.maxAttempts ?? maxAttempts,
      backoff: options.backoff ?? backoff,
    };
    this.#isMarked = log.findMarker(WORKFLOW_MARKER) !== undefined;
    this.#announced = announcementsIn(log);
    this.#outerSteps = new Set(
      Array.from(log.markers("nested:"), ([, { value }]) => parseResult(value)),
    );
    run.beforeAppend.push(() => this.children.write());
    this.#top = new Sequence(run, undefined, (top) => createInference(run, top, snooze));
    const inference = (run.sequencer = this.inference = this.#top.inference);
    this.children = new ChildRecord(run, inference, () => this.#mark());
    this.path = new RecordedPath(run, (slot) => this.children.has(slot));
    run.errors = this.errors = new FinalErrors(run, inference);
    this.invoked = new InvokedChildren(run, this.errors, this.#announced.keys(), (id) =>
      this.children.positions.has(id),
    );
    this.#tries = new StepTries(run, this.errors, this.children, snooze);
    if (log.isRollingBack)
      this.rollback = new Rollback(run, this.errors, this.#tries, inference, snooze);
    run.countsConsecutiveFailures = options.resetAttempts === true;
    run.races.onDecided = (members) => this.events.onRaceDecided(members);
    run.onJoin = (...join) => this.#sequence.inference?.branches.onCombinator(...join);
  }

  /** Whether the current code only repeats what an earlier run has done. */
  get isReplaying(): boolean {
    const { calls, turns, isInStep } = this.#run;
    if (isInStep) return false;
    if (this.rollback !== undefined) return true;
    if (calls.lastDelivered !== undefined && calls.lastDelivered.stored === undefined) return false;
    const last = this.path.calls.at(-1);
    return (
      (last !== undefined && !calls.wasCalled(last.key)) ||
      turns.waiting.some(({ call }) => call.stored !== undefined)
    );
  }

  /** Returns a promise if the handler must not start yet. */
  start(): Promise<void> | undefined {
    const run = this.#run;
    if (this.rollback !== undefined) return this.#startRollback(this.rollback);
    const [unstored] = unstoredIn(run.log);
    if (unstored !== undefined) throw unstorableError(run, unstored.reason);
    return this.inference?.start();
  }

  /** The name under which this call is stored. */
  nameOf(kind: StepKind, name: string): string {
    return this.#sequence.nameOf(kind, name);
  }

  /** Returns the step's result as JSON text. */
  step(
    given: string,
    fn: StepFunction,
    options: StepOptions | undefined,
  ): Promise<string | undefined> {
    const [run, sequence] = [this.#run, this.#sequence];
    this.requireLiveScope();
    const policy = validatePolicy(options ?? {}, this.#defaults);
    if (policy.undo !== undefined && sequence.scope !== undefined)
      throw new NonRetryableError(
        `ctx.step("${given}"): undo is not supported in a nested step; move it to step "${sequence.scope.name}"`,
      );
    const naming = sequence.inference?.nameOfStep(given) ?? sequence.nameOf(StepKind.RUN, given);
    const start = (numbered: string): Promise<string | undefined> => {
      const { name, undone } = generationsOf(run.log, numbered);
      const takesContext =
        policy.timeoutMs !== undefined || (options !== undefined && canTakeArgument(fn));
      const step = { name, policy, sequence, takesContext, run: this.#withSequence(name, fn) };
      return this.#call({ given, numbered, name, fn, policy, undone }, (call) => {
        if (policy.undo !== undefined) this.invoked.onUndo();
        return this.#tries.run(step, call);
      });
    };
    return typeof naming === "string" ? start(naming) : naming.then(start);
  }

  /** Stores a child's outcome as that of a step, so that a replay makes no request for it. */
  childResult(reader: ChildReader, child: InvokedChild): Promise<string | undefined> {
    const run = this.#run;
    const given = childStepOf(child.type, child.id);
    const name = this.nameOf(StepKind.RUN, given);
    const results = (this.#childResults ??= new ChildResults(run, reader));
    const policy = validatePolicy(name === given ? { undo: child.undo } : {}, this.#defaults);
    const undone = this.children.undoneIn(child.type, child.slot);
    return this.#call({ given: name, numbered: name, name, policy, undone }, async (call) => {
      this.invoked.onOpen(child);
      run.writeMarkers();
      const isNew = (this.children.positions.get(child.id) ?? 0) >= run.log.steps.length;
      const outcome = await results.outcomeOf(child, isNew);
      this.invoked.onFinished(child.id);
      call.isSettling = true;
      if ("error" in outcome && hasLostResult(outcome.error))
        return this.#tries.stopUnstored(name, outcome.error);
      if ("error" in outcome) return this.errors.storeFinal(name, outcome.error, 0);
      const value = serializeResult(name, outcome.result);
      const stored = run.log.append({ kind: StepKind.RUN, name, value, durationMs: 0 });
      return { value, position: await stored.catch(explainChildLimit) };
    });
  }

  /** Resolves when a sleep or a wait for an event may continue. */
  async admitWait(call: Call, stored: StoredStep | undefined): Promise<void> {
    await this.#top.admit(call, { stored });
    this.inference?.blame.onWait();
    const isOpen =
      stored?.status === StepStatus.WAITING &&
      this.#run.log.findMarker(`order:${stored.position}`) === undefined;
    await this.#admit(undefined, stored === undefined || (isOpen && this.rollback !== undefined), {
      name: nameIn(call.label),
      startedAt: stored?.position,
      call,
    });
  }

  /** Returns a promise unless a submission, or a wait for children, may continue immediately. */
  admitRequest(
    effect: Submission | undefined,
    isNew: boolean,
    call?: Call,
  ): Promise<void> | undefined {
    if (this.#run.isInStep) {
      this.errors.onCall(undefined, this.#sequence);
      return undefined;
    }
    const position = effect && this.children.positionOf(effect.slot);
    if (effect && this.inference?.kept.checkChild(effect.name, effect.dataJson, position))
      return never();
    const settled = this.inference?.admitRequest(isNew);
    const admit = (): Promise<never> | undefined =>
      this.#admit(effect, isNew, { name: effect?.name ?? "waitForChildren", call });
    return settled?.then(admit) ?? admit();
  }

  /** @throws if the caller is a step's function whose result will be discarded */
  requireLiveScope(): void {
    for (let { scope } = this.#run.functions; scope !== undefined; scope = scope.parent) {
      if (scope.isDiscarded === true) throw new AttemptAborted("superseded");
      if (scope.isRunning && scope.interruption !== undefined) throw scope.interruption;
    }
  }

  /** Stops the handler of a rollback, or one of its branches. */
  block(thrown?: { readonly error: unknown }): Promise<never> {
    this.rollback?.onStopped(this.#top.isParallel, thrown);
    return never();
  }

  /** Called when the handler has returned or thrown. */
  onSettled(thrown: { readonly error: unknown } | undefined): void {
    if (this.#run.isInterrupted || this.#run.options.store.signal.aborted) return;
    this.inference?.onSettled(thrown === undefined);
    if (thrown === undefined) this.path.checkResult();
    else if (!this.errors.isFinal(thrown.error)) this.path.onThrown();
  }

  get #sequence(): Sequence {
    const { scope } = this.#run.functions;
    if (scope?.isRunning !== true) return this.#top;
    const sequence =
      this.#nested.get(scope) ??
      new Sequence(this.#run, scope, (inner) => this.inference?.nested(inner));
    this.#nested.set(scope, sequence);
    scope.onFinished = () => this.#nested.delete(scope) && sequence.close();
    return sequence;
  }

  async #startRollback(rollback: Rollback): Promise<void> {
    const stopped = await this.invoked.stop();
    if (!Array.isArray(stopped)) {
      this.#snooze(stopped);
      return;
    }
    rollback.run(stopped).then(
      () => this.#snooze({ rolledBack: true }),
      (error: unknown) => this.#run.diverge(error as Error),
    );
    await this.inference?.start();
  }

  /** @param produce is called if the step has no stored outcome */
  async #call(
    step: NamedStep,
    produce: (call: Call) => Promise<Outcome | undefined>,
  ): Promise<string | undefined> {
    const [run, errors, sequence] = [this.#run, this.errors, this.#sequence];
    const { given, numbered, name, policy } = step;
    const isNested = sequence !== this.#top;
    if (!isNested && run.suspender.isEnding) return never();
    sequence.inference?.blame.onStep(step);
    const label = labelFor({ kind: StepKind.RUN, name });
    const labelOf = (one: string): string =>
      one === name ? label : labelFor({ kind: StepKind.RUN, name: one });
    const call = sequence.begin(label, {
      name: labelOf(given),
      identity: labelOf(numbered),
    });
    if (isNested) run.beginNested(name);
    else await run.ready(this.inference?.readsStack !== true);
    const stored = this.#tries.find(name);
    call.stored = stored && run.log.steps[stored.position];
    const admitted = sequence.admit(call, {
      stored,
      isRerun: !stored && errors.onStart(call, name),
      hasEffects: this.#outerSteps.has(name) || this.#announced.has(name),
    });
    if (admitted !== undefined) await admitted;
    if (sequence.inference?.confirm(call, step) === false) return sequence.halt();
    // A deploy may have added the undo.
    if (policy.undo && stored && !("error" in stored)) this.invoked.announce(name);
    if (!isNested && !(this.rollback?.collect({ name, policy, sequence }) === true && stored)) {
      const startedAt =
        this.#announced.get(name)?.position ?? firstPositionOf(run.log, StepKind.RUN, name);
      const stopped = this.#admit({ name }, !stored, { name, startedAt, call });
      if (stopped !== undefined) return stopped;
    }
    if (!stored && run.isAbandoned) return sequence.halt();
    let outcome = stored;
    try {
      outcome ??= await produce(call);
    } catch (error) {
      // A `catch` block must not act on an error that a replay would not get.
      run.options.store.signal.throwIfAborted();
      run.diverge(error as Error);
    }
    if (outcome === undefined) return sequence.halt();
    call.hasFailed = "error" in outcome;
    await sequence.deliver(call, outcome.position);
    if (!("error" in outcome)) {
      sequence.inference?.onResult(step, outcome.value, errors.retriedId(name));
      return outcome.value;
    }
    errors.onReceived(outcome, sequence);
    throw outcome.error;
  }

  #admit(
    effect: Effect | undefined,
    isNew: boolean,
    unfinished: UnfinishedCall,
  ): Promise<never> | undefined {
    const [{ rollback }, { isParallel }] = [this, this.#top];
    if (rollback === undefined) this.path.onCall(effect, isNew, isParallel);
    else if (isNew && this.path.mayBeAdded(unfinished.startedAt))
      return rollback.skip(unfinished, isParallel);
    else if (isNew || !rollback.needsReplay) return this.block();
    return this.#run.isAbandoned ? never() : undefined;
  }

  /** Applies the checks of a handler to a function that has nested steps. */
  #withSequence(name: string, fn: StepFunction): StepFunction {
    return async (...context) => {
      const { scope } = this.#run.functions;
      if (this.#outerSteps.has(scope ? outermostOf(scope).name : name))
        await this.#sequence.inference?.start();
      const check = (label: string): void => {
        const sequence = scope && this.#nested.get(scope);
        const divergence = sequence && this.errors.wrongBranchError(label, sequence);
        if (divergence !== undefined) this.#run.diverge(divergence);
        sequence?.inference?.onSettled(true);
      };
      try {
        const result = await fn(...context);
        check("the end of the function");
        return result;
      } catch (error) {
        check("a throw");
        // Its other branches must not continue as calls of the handler.
        if (scope && this.#nested.get(scope)?.calls.isEmpty === false) scope.isDiscarded = true;
        throw error;
      }
    };
  }

  /** The marker shares the commit of the task's first record, so that it costs none. */
  #mark(): void {
    if (this.#isMarked) return;
    this.#isMarked = true;
    this.#run.beforeNextEffect(this.#run.log.appendMarker(WORKFLOW_MARKER), "its rules");
  }
}
