// Implements `Inference` by combining the parts of this folder.
import { StepKind, type Suspension } from "../../../gen/mesh/v1/steps.js";
import { shortDigest } from "../mesh-requests.js";
import { type Call, labelFor, ReplayDivergedError } from "../replay/calls.js";
import type { RunState } from "../replay/run-state.js";
import { firstPositionOf, repeatHint } from "../workflow/retry-gaps.js";
import { Blame } from "./blame.js";
import { digestOf, type Origin } from "./call-origins.js";
import { CauseRecord } from "./cause-record.js";
import type { CallHistory, Inference, NamedStep, ObservedSequence, Received } from "./inference.js";
import { KeptResults } from "./kept-results.js";
import { RetriedIterations } from "./retried-iterations.js";
import { SharedNames } from "./shared-names.js";

/** Makes the task's later replays strict. See outcome-order.ts. */
const STRICT_MARKER = "strict";
/** For a strict replay that gives up its slot while it waits for another. */
const LOCK_SNOOZE_MS = 2_000;

/** What the sequences of one run share. */
interface RunParts {
  readonly run: RunState;
  readonly snooze: (extra?: Partial<Suspension>) => void;
  readonly record: CauseRecord;
  readonly blame: Blame;
  readonly kept: KeptResults;
  readonly isStrict: boolean;
}

export function createInference(
  run: RunState,
  top: ObservedSequence,
  snooze: RunParts["snooze"],
): Inference {
  const [{ log }, record] = [run, new CauseRecord(run)];
  // Steps that run again must keep their places among shared names.
  const isStrict =
    log.findMarker(STRICT_MARKER) !== undefined ||
    (log.lastPositionOf("rolled-back:") >= 0 && record.hasRepeats) ||
    (log.lastPositionOf("rerun:") >= 0 && record.hasSharedNames());
  run.beforeAppend.push(() => record.write());
  const [blame, kept] = [new Blame(), new KeptResults(run)];
  return new Heuristics({ run, snooze, record, blame, kept, isStrict }, top);
}

class Heuristics extends SharedNames implements Inference {
  readonly blame: Blame;
  readonly kept: KeptResults;
  readonly #parts: RunParts;
  readonly #sequence: ObservedSequence;
  readonly #retried: RetriedIterations;
  #unlock: (() => void) | undefined;

  constructor(parts: RunParts, sequence: ObservedSequence) {
    const [{ run, record, isStrict }, { scope, turns, numbering }] = [parts, sequence];
    super(run, turns, record, scope === undefined ? "" : shortDigest(scope.name), !isStrict);
    this.blame = parts.blame;
    this.kept = parts.kept;
    this.#parts = parts;
    this.#sequence = sequence;
    this.#retried = new RetriedIterations(run.log, numbering);
  }

  nested(sequence: ObservedSequence): Inference {
    return new Heuristics(this.#parts, sequence);
  }

  start(): Promise<void> | undefined {
    const { run, record, snooze, isStrict } = this.#parts;
    const isLimited = record.hasSharedNames(this.sequenceId) && run.thread.isLimited(run.type);
    const isInner =
      this.#sequence.scope?.parent !== undefined && !record.hasSharedNames(this.sequenceId);
    if (!(isStrict || isLimited) || isInner) return undefined;
    this.order.isStrict = true;
    const leave = this.#sequence.scope ? undefined : () => snooze({ snoozeMs: LOCK_SNOOZE_MS });
    const { granted, unlock } = run.thread.lock(run, leave);
    this.#unlock = unlock;
    return run.suspender.track(() => granted);
  }

  /** An event keeps the name that its sender uses. */
  nameOf(kind: StepKind, name: string, origin: Origin = {}): string {
    const { record } = this.#parts;
    const suffix = kind === StepKind.EVENT ? "" : this.suffixFor(labelFor({ kind, name }));
    const next = (): string => {
      const numbered = this.#retried.next(kind, name + suffix);
      return record.isActive && record.get(digestOf(numbered, kind)).obsolete ? next() : numbered;
    };
    return kind === StepKind.RUN ? this.origins.take(name + suffix, origin, next) : next();
  }

  nameOfStep(name: string): string | Promise<string> {
    const origin = this.originOf(name);
    if (!(origin instanceof Promise)) return this.nameOf(StepKind.RUN, name, origin);
    return (async () => this.nameOf(StepKind.RUN, name, await origin))();
  }

  override admit(call: Call, history: CallHistory): Promise<void> | undefined {
    const admitted = super.admit(call, history);
    if (this.#unlock === undefined) return admitted;
    const isNew =
      !history.stored && !history.isRerun && call.label === (call.identity ?? call.label);
    return Promise.resolve(admitted).then(() => {
      if (isNew && this.order.expected === undefined) this.#unlock?.();
    });
  }

  admitRequest(isNew: boolean): Promise<void> | undefined {
    this.branches.joinIfAlone();
    return isNew ? this.admitEffect() : undefined;
  }

  confirm(call: Call, { given, name }: NamedStep): boolean {
    const [{ run, kept }, { section, isParallel }] = [this.#parts, this.branches];
    this.readMember(call);
    const from = this.#retried.findShift(name, section, isParallel);
    if (from !== undefined && !run.log.isRollingBack)
      run.diverge(sharedNameError(`step "${given}"`, run, [from]));
    return !kept.checkStep(name);
  }

  onResult(step: NamedStep, value: string | undefined, retriedId: string | undefined): void {
    const [{ run, kept }, { section, isParallel }] = [this.#parts, this.branches];
    this.#retried.onResult(step.name, retriedId, isParallel ? section : undefined);
    if (!run.log.isRollingBack) kept.onResult(step.numbered, step.undone, value);
  }

  onError(error: Received): void {
    this.#retried.onError();
    this.blame.onError(error, this.branches);
  }

  onSettled(hasReturned: boolean): void {
    if (!this.#sequence.scope) this.blame.isDeliberate = this.#parts.run.turns.isInTurn;
    if (hasReturned) this.branches.joinIfAlone();
  }

  onSuspended(): void {
    this.#unlock?.();
  }

  close(): void {
    this.#unlock?.();
    this.order.close();
  }

  /** Replays the task strictly, or fails it if that has not helped. */
  protected onAmbiguous(name: string): void {
    const [{ run, snooze, isStrict }, { scope }] = [this.#parts, this.#sequence];
    if (scope !== undefined) run.functions.interrupt(scope);
    // A run that is ending no longer holds outcomes back, so its order proves nothing.
    const isEnding = scope === undefined ? run.suspender.isEnding : run.isInterrupted;
    if (!isEnding && isStrict) run.diverge(sharedNameError(name, run, this.steps));
    else if (!isEnding) {
      run.isRestarting = true;
      run.beforeNextEffect(run.log.appendMarker(STRICT_MARKER), "its order");
      snooze();
    }
    this.#sequence.close();
  }
}

function sharedNameError(name: string, run: RunState, steps: readonly string[]): Error {
  const positionOf = (step: string): number =>
    firstPositionOf(run.log, StepKind.RUN, step) ?? run.log.count;
  const [first] = steps.toSorted((a, b) => positionOf(a) - positionOf(b));
  return new ReplayDivergedError(
    `several items share ${name}, and this replay reached it in another order, so one could get another's result. ` +
      `Put the item's ID in that name for new tasks. If a deploy has changed the branches, revert it and run "taskmesh retry ${run.options.task.id}"` +
      repeatHint(run, "Otherwise, this repeats every item", first),
  );
}
