// Runs the undos of a task that has failed or was cancelled. An undo is a closure, so the handler is first replayed to
// collect them. That replay starts nothing new.
import { AsyncResource } from "node:async_hooks";
import { STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { StepKind, StepStatus } from "../../../gen/mesh/v1/steps.js";
import { NonRetryableError, type StepContext } from "../handler.js";
import type { Inference } from "../inference/inference.js";
import { failureOf } from "../outcome.js";
import { monotonicMs, startTimer } from "../real-time.js";
import type { Call } from "../replay/calls.js";
import { never, type RunState } from "../replay/run-state.js";
import { parseResult, serializeResult } from "../steps/step-arguments.js";
import { UNDOABLE_GRACE_MS } from "../steps/step-function.js";
import type { StoredStep } from "../steps/step-log.js";
import { type FinalErrors, UndoFailedError } from "./final-errors.js";
import { shorten } from "./step-names.js";
import type { Outcome, Step, StepTries } from "./step-tries.js";
import {
  type Announcement,
  announcementsIn,
  isAccepted,
  isUndone,
  lateEventOf,
  type LateOutcome,
  type Problem,
  undoneMarkerOf,
} from "./undo-record.js";
import { unstoredIn } from "./unstored-results.js";

const POLL_MS = 100;
/** Once one branch has stopped, the others get this long to reach their steps, or longer behind a limiter. */
const PATIENCE_MS = { sequential: POLL_MS, parallel: 10_000, limiter: 300_000 };
/** An undo that takes this long may be waiting for a lock that the stopped handler holds. */
const RELEASE_AFTER_MS = 5_000;
/** Once undos have used this much of the task's timeout, the next one starts in a new run. */
const MAX_TIMEOUT_SHARE = 0.1;
const LAST_UNDO_SHARE = 0.85;
const MAX_NAMED_PROBLEMS = 5;

type Result = Pick<StoredStep, "value" | "fence">;

export interface UnfinishedCall {
  readonly name: string;
  /** The position of its record, if it has one. */
  readonly startedAt?: number | undefined;
  readonly call: Call | undefined;
}

class SkippedCall extends Error {
  constructor(name: string) {
    super(
      `the rollback needs the result of "${name}", which this task has not run. If a deploy added it, guard it with ctx.patched`,
    );
  }
}

/** Gives a skipped call a result that throws when it is used. Other errors pass. */
export function placeholderFor(error: unknown): never {
  if (!(error instanceof SkippedCall)) throw error;
  const reject = (): never => {
    throw new NonRetryableError(error.message);
  };
  const get = (_: object, key: PropertyKey): undefined => (key === "then" ? undefined : reject());
  return new Proxy({}, { get, has: reject, ownKeys: reject }) as never;
}

export class Rollback {
  readonly #run: RunState;
  readonly #errors: FinalErrors;
  readonly #tries: StepTries;
  readonly #inference: Inference | undefined;
  /** The steps that have or may have taken effect, in the order of their undos. */
  readonly #expected: ReadonlyMap<string, Announcement>;
  /** Undefined for a step from which a deploy has removed the undo. */
  readonly #undos = new Map<string, ((result: Result) => Promise<Outcome>) | undefined>();
  readonly #snooze: () => void;
  /** The stopped calls that a deploy may have added. Undefined once the replay skips them. */
  #added: (() => void)[] | undefined = [];
  readonly #skipped: string[] = [];
  #isCollecting = true;
  #firstUndoAtMs: number | undefined;
  /** Set once a branch of the handler has stopped. */
  #stop: { readonly isParallel: boolean } | undefined;
  #thrown: { readonly error: unknown } | undefined;

  constructor(
    run: RunState,
    errors: FinalErrors,
    tries: StepTries,
    inference: Inference | undefined,
    snooze: () => void,
  ) {
    const { log } = run;
    this.#snooze = snooze;
    this.#inference = inference;
    this.#run = run;
    this.#errors = errors;
    this.#tries = tries;
    const orderOf = ([name, { position }]: [string, Announcement]): number =>
      log.find(StepKind.RUN, name)?.position ?? log.steps.length + position;
    this.#expected = new Map(
      [...announcementsIn(log)]
        .filter(([name, announcement]) => this.#mayHaveEffect(name, announcement))
        .sort((a, b) => orderOf(b) - orderOf(a)),
    );
  }

  /** Whether the handler must still receive stored outcomes, to reach further steps or to confirm their order. */
  get needsReplay(): boolean {
    return (
      this.#isCollecting &&
      (this.#undos.size < this.#expected.size || this.#inference?.isProvisional === true)
    );
  }

  /** Called for each step of the handler. Returns whether it is one to undo. */
  collect({
    name,
    policy: { undo, ...policy },
    sequence,
  }: Pick<Step, "name" | "policy" | "sequence">): boolean {
    if (!this.#isCollecting || !this.#expected.has(name)) return false;
    const runUndo = async ({ value }: Result): Promise<Outcome> => {
      const run = (context: StepContext): Promise<void> =>
        Promise.resolve(undo?.(parseResult(value), context)).then(() => undefined);
      const step = {
        name: shorten(`undo:${name}`),
        run,
        takesContext: true,
        policy: this.#limit(policy),
        sequence,
      };
      return this.#tries.find(step.name) ?? (await this.#tries.run(step, {})) ?? never();
    };
    // The undo runs in the async context of its step, which middleware may have set up.
    this.#undos.set(name, undo && AsyncResource.bind(runUndo));
    return true;
  }

  /**
   * Stops a call that a deploy may have added.
   * @throws SkippedCall if undos remain out of reach otherwise
   */
  async skip({ name, call }: UnfinishedCall, isParallel: boolean): Promise<never> {
    const added = this.#added;
    if (added !== undefined) {
      this.onStopped(isParallel, undefined);
      await new Promise<void>((resolve) => added.push(resolve));
    }
    if (!this.needsReplay || this.#skipped.push(name) > STEP_LIMITS.steps) {
      this.onStopped(isParallel, undefined);
      return never();
    }
    if (call !== undefined) await this.#run.deliver(call, -1);
    throw new SkippedCall(name);
  }

  /** Called when the handler has settled, or one of its branches cannot continue. */
  onStopped(isParallel: boolean, thrown: { readonly error: unknown } | undefined): void {
    this.#stop = { isParallel: isParallel || this.#stop?.isParallel === true };
    this.#thrown ??= thrown;
  }

  /**
   * @param childProblems those of the invoked children
   * @throws UndoFailedError, or the error with which the replay has failed
   */
  async run(childProblems: readonly Problem[]): Promise<void> {
    const run = this.#run;
    await run.suspender.track(async () => {
      await this.#awaitReplay();
      const added = this.#added ?? [];
      if (this.#undos.size === this.#expected.size || added.length === 0 || run.suspender.isEnding)
        return;
      this.#added = undefined;
      if (this.#stop?.isParallel === false) this.#stop = undefined;
      for (const resolve of added) resolve();
      await this.#awaitReplay();
    });
    const { error } = this.#thrown ?? {};
    const mayPass = this.#thrown && !this.#errors.isFinal(error) && failureOf(error).retryable;
    if (this.needsReplay && mayPass === true && !run.isLastAttempt) throw error;
    this.#isCollecting = false;
    run.sequencer?.close();
    run.sequencer = undefined;
    if (this.#inference?.isProvisional === true) this.#undos.clear();
    const problems = [...childProblems, ...this.#checkUncommitted()];
    for (const [name, announcement] of this.#expected) {
      let result: Result | undefined = run.log.find(StepKind.RUN, name);
      const unknown: string[] = [];
      for (const id of this.#openTries(announcement)) {
        const late = result ?? (await this.#awaitLate(name, id));
        if (late === "unknown") unknown.push(id);
        else if (late !== "failed") result = late;
      }
      if (result !== undefined)
        for (const text of await this.#undo(name, result)) problems.push({ text });
      else if (unknown.length > 0) {
        const text = `step "${name}" was interrupted and may have taken effect, so check it, and reverse any effect`;
        problems.push({ text, unknown });
      }
    }
    if (problems.length === 0) return this.#markReversed();
    await this.#errors.endUnhandled();
    if (run.suspender.isEnding) return never();
    for (const id of problems.flatMap(({ unknown = [] }) => unknown))
      if (!run.log.findMarker(`reported:${id}`)) await run.log.appendMarker(`reported:${id}`);
    const caveat = problems.some(({ unknown }) => unknown)
      ? "confirm that you have reversed it, and "
      : "";
    const omitted = problems.splice(MAX_NAMED_PROBLEMS).length;
    throw new UndoFailedError(
      `${problems.map(({ text }) => text).join("; ")}${omitted > 0 ? `; and ${omitted} more` : ""}. ` +
        `To ${caveat}continue the rollback, run: taskmesh retry ${run.options.task.id}`,
    );
  }

  /** The operator has reversed the reported steps, so they and their nested steps must take effect again. */
  async #markReversed(): Promise<void> {
    const { log } = this.#run;
    for (const [id, { position }] of log.markers("reported:")) {
      const name = /^\d+:\d+:(.+)/s.exec(id)?.[1];
      if (name !== undefined && position > log.lastPositionOf("rollback:"))
        await log.appendMarker(undoneMarkerOf({ name, fence: 0 }));
    }
  }

  /** Reports the steps that have an undo but no result for it, although their functions have finished. */
  #checkUncommitted(): Problem[] {
    const [{ log }, errors] = [this.#run, this.#errors];
    const announced = announcementsIn(log);
    for (const name of announced.keys()) {
      // Only the response may have been lost, which the next try would have shown.
      const isCutShort = errors.hasFailed(name) && !errors.hasFinal(name);
      if (isCutShort && !log.find(StepKind.RUN, name) && !this.#expected.has(name))
        log.addNotice("unconfirmed-step", name);
    }
    return unstoredIn(log)
      .filter(({ id, step }) => announced.has(step) && !isAccepted(log, id))
      .map(({ id, step, reason }) => ({
        text: `step "${step}" has taken effect, but its undo has no result, so reverse it (${reason})`,
        unknown: [id],
      }));
  }

  /** An undo that outlasts the task's timeout must fail by name, and let the others run. */
  #limit(policy: Step["policy"]): Step["policy"] {
    const { timeoutMs } = this.#run.options;
    if (timeoutMs === undefined || !this.#run.isLastAttempt) return policy;
    return {
      ...policy,
      timeoutMs: Math.min(policy.timeoutMs ?? Infinity, Math.ceil(timeoutMs * LAST_UNDO_SHARE)),
    };
  }

  #mayHaveEffect(name: string, announcement: Announcement): boolean {
    const { log } = this.#run;
    if (log.find(StepKind.RUN, name) !== undefined) return !isUndone(log, name);
    return this.#openTries(announcement).length > 0;
  }

  /** The IDs of the tries without a known outcome, newest first. */
  #openTries(latest: Announcement): string[] {
    const { log } = this.#run;
    const ids: string[] = [];
    for (let one: Announcement | undefined = latest; one !== undefined; one = one.previous) {
      const { id, position } = one;
      const tryId = id.slice(id.indexOf(":") + 1);
      const isOver = log.findMarker(`failed:${tryId}`) || position < log.lastPositionOf("retried:");
      // The announcement of an invoked child has the number 0, because it is not that of a try.
      if (isOver || tryId.startsWith("0:")) break;
      if (!isAccepted(log, id) && log.findMarker(`interrupted:${id}`) === undefined) ids.push(id);
    }
    return ids;
  }

  async #awaitReplay(): Promise<void> {
    const { calls, suspender, thread, options } = this.#run;
    const othersMayFree = thread.watchOthers(this.#run);
    let [deliveries, waitedMs] = [0, 0];
    for (let delayMs = 1; ; delayMs = POLL_MS) {
      await new Promise<void>((resolve) => startTimer(delayMs, resolve));
      options.store.signal.throwIfAborted();
      if (suspender.isEnding || !this.needsReplay) return;
      waitedMs = deliveries === calls.deliveries ? waitedMs + delayMs : 0;
      ({ deliveries } = calls);
      thread.onStall(waitedMs);
      if (this.#stop === undefined) continue;
      const parallel = thread.isLimited(this.#run.type) && othersMayFree() ? "limiter" : "parallel";
      if (waitedMs >= PATIENCE_MS[this.#stop.isParallel ? parallel : "sequential"]) return;
    }
  }

  /** Returns a description of the problem, if there is one. */
  async #undo(name: string, result: Result): Promise<string[]> {
    const { log, pending, suspender, thread, type } = this.#run;
    const marker = undoneMarkerOf({ ...result, name });
    if (log.findMarker(marker) !== undefined) return [];
    if (suspender.isEnding) return never();
    if (!this.#undos.has(name)) {
      const remedy =
        this.#skipped.length === 0
          ? "took another path, so revert the deploy or the data that changed it"
          : `reached "${this.#skipped[0] ?? ""}" first, which this task has not run. If a deploy added it, guard it with ctx.patched`;
      const reason = this.#thrown
        ? `the handler threw first (${failureOf(this.#thrown.error).error.message})`
        : `the handler ${remedy}`;
      return [`step "${name}" was not undone: ${reason}`];
    }
    const undo = this.#undos.get(name);
    if (undo === undefined) return [];
    const { timeoutMs = Infinity } = this.#run.options;
    const usedMs = monotonicMs() - (this.#firstUndoAtMs ??= monotonicMs());
    if (usedMs > timeoutMs * MAX_TIMEOUT_SHARE) {
      this.#snooze();
      return never();
    }
    const delayMs = thread.isLimited(type) ? 0 : RELEASE_AFTER_MS;
    const outcome = await undo(result).finally(startTimer(delayMs, () => pending.release()));
    if ("error" in outcome)
      return [`the undo of step "${name}" failed (${failureOf(outcome.error).error.message})`];
    await log.appendMarker(marker);
    return [];
  }

  /** Commits the result of a function that was still running when its attempt ended. */
  async #awaitLate(name: string, id: string): Promise<Result | "failed" | "unknown"> {
    const { log, waits } = this.#run;
    const wait = { kind: StepKind.EVENT, name: lateEventOf(id) };
    let event = log.find(wait.kind, wait.name);
    if (event === undefined)
      await log.append({ ...wait, value: "", durationMs: UNDOABLE_GRACE_MS });
    if (event === undefined || event.status === StepStatus.WAITING) {
      event = await waits.watch({
        events: [wait.name],
        dueMs: monotonicMs() + UNDOABLE_GRACE_MS,
        check: async (find, isDue) => {
          const current = await find(wait);
          return isDue || current?.status !== StepStatus.WAITING ? current : undefined;
        },
      });
    }
    if (event.status !== StepStatus.COMPLETED) return "unknown";
    const { hasStarted = true, hasReturned, result } = parseResult(event.value) as LateOutcome;
    if (!hasReturned) {
      if (hasStarted || this.#errors.hasFailed(name)) log.addNotice("unconfirmed-step", name);
      await log.appendMarker(`interrupted:${id}`);
      return "failed";
    }
    const value = serializeResult(name, result);
    await log.append({ kind: StepKind.RUN, name, value, durationMs: 0 });
    return { value, fence: this.#run.fence };
  }
}
