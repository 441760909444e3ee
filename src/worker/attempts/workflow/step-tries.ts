// Calls the function of a workflow's step until its outcome is final, and commits that outcome.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { StepKind, StepStatus } from "../../../gen/mesh/v1/steps.js";
import { AttemptAborted, NonRetryableError } from "../handler.js";
import { describeThrown, failureOf } from "../outcome.js";
import { monotonicMs, startTimer } from "../real-time.js";
import type { Call } from "../replay/calls.js";
import { never, type RunState } from "../replay/run-state.js";
import { backoffLingerMs, type StepPolicy } from "../steps/step-arguments.js";
import { outermostOf, type StepFunction, type StepScope } from "../steps/step-function.js";
import type { StoredStep } from "../steps/step-log.js";
import { unobserved } from "../steps/timer-hook.js";
import type { ChildRecord } from "./child-record.js";
import type { FinalError, FinalErrors } from "./final-errors.js";
import type { Sequence } from "./sequence.js";
import { announceTry } from "./undo-record.js";
import { storeUnstored, unstorableError } from "./unstored-results.js";

export interface Step {
  readonly name: string;
  readonly run: StepFunction;
  readonly policy: StepPolicy;
  /** Otherwise the function gets no argument. */
  readonly takesContext: boolean;
  readonly sequence: Sequence;
}

export type Outcome = FinalError | Pick<StoredStep, "value" | "position">;

type Tried = { readonly durationMs: number } & (
  { readonly value: string } | { readonly error: unknown; readonly hasReturned: boolean }
);

export class StepTries {
  readonly #run: RunState;
  readonly #errors: FinalErrors;
  readonly #children: ChildRecord;
  readonly #snooze: () => void;
  /** The results that nested steps have committed in this run. The next try of an outer step reuses them. */
  readonly #nestedResults = new Map<string, Outcome>();

  constructor(run: RunState, errors: FinalErrors, children: ChildRecord, snooze: () => void) {
    this.#run = run;
    this.#errors = errors;
    this.#children = children;
    this.#snooze = snooze;
  }

  find(name: string): Outcome | undefined {
    return (
      this.#run.log.find(StepKind.RUN, name) ??
      this.#nestedResults.get(name) ??
      this.#errors.find(name)
    );
  }

  /** Returns undefined if the run, or the enclosing step, ends first. Rejects if the outcome cannot be stored. */
  async run(step: Step, call: Pick<Call, "isSettling">): Promise<Outcome | undefined> {
    const [run, errors, { name, sequence }] = [this.#run, this.#errors, step];
    const { scope } = sequence;
    const used = errors.usedAttempts(name);
    const backoff = used > 0 ? run.log.find(StepKind.SLEEP, this.#backoffName(name)) : undefined;
    if (backoff?.status === StepStatus.WAITING)
      await this.#awaitBackoff(name, (backoff.wakeAtMs ?? 0) - run.log.newestAtMs);
    for (let attempt = used + 1; ; attempt += 1) {
      if (scope === undefined && run.options.isDraining()) this.#snooze();
      await run.recordRaces();
      // An enclosing step may finish while the run ends.
      if (scope === undefined && run.suspender.isEnding) return undefined;
      const sendLate = step.policy.undo && (await announceTry(run, name, errors.nextId(name)));
      const tried = await this.#try(step);
      let next: Outcome | number | undefined;
      try {
        next = await this.#store(step, call, tried, attempt);
      } finally {
        // Without a report, a rollback treats the outcome as unknown.
        if (next === undefined && "value" in tried) sendLate?.(tried.value);
        else if (next === undefined && "error" in tried && !tried.hasReturned)
          sendLate?.(undefined);
      }
      if (typeof next !== "number") return next;
      const delayMs = next;
      // An enclosing function keeps the run busy, so a nested step waits in place.
      if (scope === undefined) await this.#awaitBackoff(name, delayMs);
      else await new Promise<void>((resolve) => startTimer(delayMs, resolve));
      if (scope?.isRunning === false) return undefined;
    }
  }

  async #try({ name, run: fn, policy, takesContext }: Step): Promise<Tried> {
    let hasReturned = false;
    const startedAtMs = monotonicMs();
    try {
      this.#run.options.store.signal.throwIfAborted();
      const onReturned = (): boolean => (hasReturned = true);
      return await this.#run.callFunction(name, fn, takesContext ? policy : undefined, onReturned);
    } catch (error) {
      return { error, hasReturned, durationMs: Math.round(monotonicMs() - startedAtMs) };
    }
  }

  /** Returns the final outcome, or the delay before the next try. */
  async #store(
    step: Step,
    call: Pick<Call, "isSettling">,
    tried: Tried,
    attempt: number,
  ): Promise<Outcome | number | undefined> {
    const [run, errors, { name }, { scope }] = [this.#run, this.#errors, step, step.sequence];
    if ("value" in tried) {
      // The function may have caught the error of an ambiguous child.
      if (this.#children.isAmbiguousIn(name)) return undefined;
      call.isSettling = true;
      try {
        const { value, durationMs } = tried;
        const position = await run.log.append({ kind: StepKind.RUN, name, value, durationMs });
        const result = { value, position };
        if (scope !== undefined) this.#nestedResults.set(name, result);
        return result;
      } catch (error) {
        if (!(error instanceof NonRetryableError)) throw error;
        return this.stopUnstored(name, error, scope);
      }
    }
    const { error, durationMs } = tried;
    run.options.store.signal.throwIfAborted();
    if (tried.hasReturned) return this.stopUnstored(name, error, scope);
    // The enclosing step may have timed out, and started another try.
    if (run.isInterrupted || scope?.isRunning === false) return undefined;
    if (run.suspender.isEnding) {
      if (!(error instanceof AttemptAborted))
        await errors.storeTry(name, error, durationMs).catch(() => undefined);
      return undefined;
    }
    const delayMs = this.#delayAfter(error, attempt, step);
    if (delayMs === undefined) {
      call.isSettling = true;
      return errors.storeFinal(name, error, durationMs);
    }
    const writes = [errors.storeTry(name, error, durationMs)];
    const sleep = { kind: StepKind.SLEEP, name: this.#backoffName(name), value: "" };
    if (scope === undefined) writes.push(run.log.append({ ...sleep, durationMs: delayMs }));
    await unobserved.all(writes);
    return delayMs;
  }

  /** The handler must not receive this error, because a fallback would add a second effect. */
  async stopUnstored(name: string, error: unknown, scope?: StepScope): Promise<undefined> {
    const run = this.#run;
    await unobserved.all([
      this.#errors.storeEnded(name, error),
      storeUnstored(run, scope ? outermostOf(scope).name : name, error),
    ]);
    if (!run.suspender.isEnding) run.diverge(unstorableError(run, describeThrown(error)));
  }

  /** Undefined if the error is final. Retrying after that of a nested step would multiply its attempts. */
  #delayAfter(error: unknown, attempt: number, { name, policy }: Step): number | undefined {
    const { retryable, retryAfterMs } = failureOf(error);
    if (
      this.#errors.isFromNested(name, error) ||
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

  #awaitBackoff(step: string, delayMs: number): Promise<unknown> {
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
