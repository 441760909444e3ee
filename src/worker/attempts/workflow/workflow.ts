// One run under the rules of a workflow: it numbers repeated names, and retries each step until its outcome is final.
import { RESERVED_STEP_PREFIX, STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { StepKind, StepStatus } from "../../../gen/mesh/v1/steps.js";
import { AttemptAborted, NonRetryableError, type StepOptions } from "../handler.js";
import { shortDigest } from "../mesh-requests.js";
import { failureOf } from "../outcome.js";
import { monotonicMs, startTimer } from "../real-time.js";
import { type Call, labelFor } from "../replay/calls.js";
import { never, type RunState, WORKFLOW_MARKER } from "../replay/run-state.js";
import { backoffLingerMs, type StepPolicy, validatePolicy } from "../steps/step-arguments.js";
import type { StepFunction, StepScope } from "../steps/step-function.js";
import { keyOf, type StoredStep } from "../steps/step-log.js";
import { ChildRecord } from "./child-record.js";
import type { WorkflowOptions } from "./declaration.js";
import { EventWaits } from "./event-waits.js";
import { type FinalError, FinalErrors } from "./final-errors.js";

/** What remains of a numbered or nested name that is too long, before its digest. */
const SHORTENED_LENGTH = 200;

interface Step {
  readonly name: string;
  readonly run: StepFunction;
  readonly policy: StepPolicy;
}

export class Workflow {
  readonly children: ChildRecord;
  readonly events = new EventWaits();
  readonly #run: RunState;
  readonly #defaults: StepOptions;
  readonly #errors: FinalErrors;
  readonly #snooze: () => void;
  /** How often each name was used. Each try of a step counts separately, because a replay skips its nested steps. */
  readonly #counts = new WeakMap<StepScope | this, Map<string, number>>();
  /** The last errors of nested steps. Retrying the outer step would multiply their attempts. */
  readonly #exhausted = new Set<unknown>();
  /** The results that nested steps have committed in this run. The next try of an outer step reuses them. */
  readonly #nestedResults = new Map<string, string>();
  #isMarked: boolean;

  /** @param snooze hands the task back, without using an attempt */
  constructor(run: RunState, options: WorkflowOptions, snooze: () => void) {
    const { maxAttempts, backoff } = run.options.task;
    this.#run = run;
    this.#snooze = snooze;
    this.#defaults = {
      timeoutMs: options.timeoutMs,
      maxAttempts: options.maxAttempts ?? maxAttempts,
      backoff: options.backoff ?? backoff,
    };
    this.#isMarked = run.log.findMarker(WORKFLOW_MARKER) !== undefined;
    this.children = new ChildRecord(run, () => this.#mark());
    run.errors = this.#errors = new FinalErrors(run);
    run.races.onDecided = (members) => this.events.onRaceDecided(members);
    run.beforeAppend = () => this.children.write();
  }

  /** The name under which this call is stored. */
  nameOf(kind: StepKind, name: string): string {
    const scope = this.#run.isInStep ? this.#run.functions.scope : undefined;
    const counts = this.#counts.get(scope ?? this) ?? new Map<string, number>();
    this.#counts.set(scope ?? this, counts);
    let number = (counts.get(keyOf({ kind, name })) ?? 0) + 1;
    // The handler may have used such a name itself.
    while (number > 1 && counts.has(keyOf({ kind, name: `${name}#${number}` }))) number += 1;
    const numbered = number === 1 ? name : `${name}#${number}`;
    counts.set(keyOf({ kind, name: numbered }), 1).set(keyOf({ kind, name }), number);
    const path = scope === undefined ? numbered : `${scope.name}/${numbered}`;
    if (path.length <= STEP_LIMITS.nameLength) return path;
    return `${Array.from(path).slice(0, SHORTENED_LENGTH).join("")}~${shortDigest(path)}`;
  }

  /** Returns the step's result as JSON text. */
  async step(
    name: string,
    fn: StepFunction,
    options: StepOptions | undefined,
  ): Promise<string | undefined> {
    const run = this.#run;
    this.admitCall();
    const step: Step = {
      policy: validatePolicy(options ?? {}, this.#defaults),
      name: this.nameOf(StepKind.RUN, name),
      run: (options ?? this.#defaults.timeoutMs) === undefined ? () => (fn as () => unknown)() : fn,
    };
    if (run.isInStep) return this.#runNested(step);
    if (run.suspender.isEnding) return never();
    const call = run.begin(labelFor({ kind: StepKind.RUN, name: step.name }));
    await run.ready();
    call.stored = run.log.find(StepKind.RUN, step.name);
    const outcome =
      call.stored ??
      this.#errors.find(call, step.name) ??
      (await this.#retry(call, step).catch(this.#abandon));
    await run.deliver(call, outcome.position);
    if (!("error" in outcome)) return outcome.value;
    this.#errors.onReceived(outcome);
    throw outcome.error;
  }

  /**
   * Call it when the handler starts a step or makes a request, such as to submit a child.
   * @throws if the caller is a step's function whose result will be discarded
   */
  admitCall(): void {
    for (let { scope } = this.#run.functions; scope !== undefined; scope = scope.parent) {
      if (scope.hasTimedOut === true) throw new AttemptAborted("superseded");
      if (scope.isRunning && scope.interruption !== undefined) throw scope.interruption;
    }
    if (this.#run.isInStep) this.#errors.onNestedCall();
  }

  /** The marker shares the commit of the task's first record, so that it costs none. */
  #mark(): void {
    if (this.#isMarked) return;
    this.#isMarked = true;
    this.#run.beforeNextEffect(this.#run.log.appendMarker(WORKFLOW_MARKER), "its rules");
  }

  /** A `catch` block must not act on an error that a replay would not get. */
  readonly #abandon = (error: unknown): Promise<never> => {
    this.#run.options.store.signal.throwIfAborted();
    this.#run.diverge(error as Error);
    return never();
  };

  async #retry(
    call: Call,
    step: Step,
  ): Promise<FinalError | Pick<StoredStep, "value" | "position">> {
    const [run, errors, { name }] = [this.#run, this.#errors, step];
    const backoff = run.log.find(StepKind.SLEEP, this.#backoffName(name));
    if (backoff?.status === StepStatus.WAITING && errors.usedAttempts(name) > 0)
      await this.#backOff(name, (backoff.wakeAtMs ?? 0) - run.log.newestAtMs);
    for (let attempt = errors.usedAttempts(name) + 1; ; attempt += 1) {
      if (run.options.isDraining()) this.#snooze();
      await run.recordRaces();
      if (run.suspender.isEnding) return never();
      const startedAtMs = monotonicMs();
      const outcome = await run
        .callFunction(name, step.run, step.policy)
        .catch((error: unknown) => ({ error }));
      if (!("error" in outcome)) {
        // The function may have caught the error of an ambiguous child.
        if (this.children.isAmbiguousIn(name)) return never();
        call.isSettling = true;
        return {
          ...outcome,
          position: await run.log.append({ kind: StepKind.RUN, name, ...outcome }),
        };
      }
      const { error } = outcome;
      run.options.store.signal.throwIfAborted();
      if (run.isInterrupted || (this.#run.suspender.isEnding && error instanceof AttemptAborted))
        return never();
      const durationMs = Math.round(monotonicMs() - startedAtMs);
      if (this.#run.suspender.isEnding)
        return errors.storeTry(name, error, durationMs).then(never, never);
      const delayMs = this.#delayAfter(error, attempt, step);
      if (delayMs === undefined) {
        call.isSettling = true;
        return errors.storeFinal(name, error, durationMs);
      }
      await Promise.all([
        errors.storeTry(name, error, durationMs),
        run.log.append({
          kind: StepKind.SLEEP,
          name: this.#backoffName(name),
          value: "",
          durationMs: delayMs,
        }),
      ]);
      await this.#backOff(name, delayMs);
    }
  }

  /** A nested step is skipped along with its outer step, so it needs no turn. */
  async #runNested(step: Step): Promise<string | undefined> {
    const [run, errors, { name }] = [this.#run, this.#errors, step];
    if (this.#nestedResults.has(name)) return this.#nestedResults.get(name);
    const outcome =
      run.beginNested(name) ?? errors.findNested(name) ?? (await this.#retryNested(step));
    if (!("error" in outcome)) return outcome.value;
    errors.onNestedReceived(outcome);
    this.#exhausted.add(outcome.error);
    throw outcome.error;
  }

  async #retryNested(step: Step): Promise<FinalError | Pick<StoredStep, "value">> {
    const [run, errors, { name }] = [this.#run, this.#errors, step];
    const { signal } = run.options.store;
    for (let attempt = errors.usedAttempts(name) + 1; ; attempt += 1) {
      await run.recordRaces();
      signal.throwIfAborted();
      try {
        const result = await run.callFunction(name, step.run, step.policy);
        if (this.children.isAmbiguousIn(name)) throw new AttemptAborted("superseded");
        await run.log.append({ kind: StepKind.RUN, name, ...result });
        this.#nestedResults.set(name, result.value);
        return result;
      } catch (error) {
        if (run.suspender.isEnding) this.#interruptOuterSteps();
        // The outer step may have timed out, and started another try.
        if (run.suspender.isEnding || signal.aborted || !run.isInStep) throw error;
        const delayMs = this.#delayAfter(error, attempt, step);
        if (delayMs === undefined) return await errors.storeFinal(name, error, 0);
        await errors.storeTry(name, error, 0);
        await new Promise<void>((resolve) => startTimer(delayMs, resolve));
        if (!this.#run.isInStep) throw error;
      }
    }
  }

  /** Their `catch` blocks must not act on an error that is not final. */
  #interruptOuterSteps(): void {
    for (let { scope } = this.#run.functions; scope !== undefined; scope = scope.parent)
      scope.interruption ??= new AttemptAborted("superseded");
  }

  /** Undefined if the error is final. */
  #delayAfter(error: unknown, attempt: number, { policy }: Step): number | undefined {
    const { retryable, retryAfterMs } = failureOf(error);
    if (
      this.#exhausted.delete(error) ||
      !retryable ||
      error instanceof NonRetryableError ||
      attempt >= (policy.maxAttempts ?? 1)
    )
      return undefined;
    return retryAfterMs ?? policy.backoffMs(attempt);
  }

  #backoffName(step: string): string {
    return `${RESERVED_STEP_PREFIX}backoff:${this.#errors.lastId(step)}`;
  }

  #backOff(step: string, delayMs: number): Promise<unknown> {
    if (this.#run.suspender.isEnding) return never();
    const sleep = { kind: StepKind.SLEEP, name: this.#backoffName(step) };
    return this.#run.waits.watch({
      sleeps: [sleep.name],
      dueMs: monotonicMs() + delayMs,
      lingerMs: backoffLingerMs(delayMs),
      check: async (find, isDue) =>
        isDue || (await find(sleep))?.status === StepStatus.COMPLETED || undefined,
    });
  }
}
