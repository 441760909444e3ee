// Compares the path of a run with that of earlier runs, to find a compensation that the task has continued past.
//
// A run makes a *detour* if it starts anything new before it has reached the last recorded call. A deploy causes
// that, and so does a `catch` block after an error outside steps. A `detour:` marker precedes the first effects.
import { shellQuote } from "../../../contract/presentation.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { isStep, labelOf, type RecordedCall, ReplayDivergedError } from "../replay/calls.js";
import type { RunState } from "../replay/run-state.js";
import { childrenHint, contains, repeatHint, stepNameOf } from "./retry-gaps.js";
import { isUndone } from "./undo-record.js";

const MAX_EFFECTS = 5;

/** A step, or a child with its slot. */
export interface Effect {
  readonly name: string;
  readonly slot?: string;
}

/** A later marker replaces one that skipped the same call. */
interface Detour {
  /** The key of the last recorded call. */
  readonly skipped: string;
  readonly effects: readonly Effect[];
  readonly isParallel: boolean;
  readonly hasThrown?: boolean;
  /** The run has reached that call after all. */
  readonly hasRejoined?: boolean;
}

export class RecordedPath {
  /** The recorded calls, except those that a rollback or an operator's retry has made obsolete. */
  readonly calls: readonly RecordedCall[];
  readonly #run: RunState;
  readonly #earlier = new Map<string, Detour>();
  readonly #reached = new Set<string>();
  /** The first position of each earlier detour. */
  readonly #startedAt = new Map<string, number>();
  #current: Detour | undefined;

  constructor(run: RunState, hasChild: (slot: string) => boolean) {
    const { log } = run;
    const isObsolete = obsoletePositions(run);
    this.#run = run;
    this.calls = run.calls.recorded.filter(
      ({ step }) => !isObsolete(step.position) && !isUndone(log, step.name),
    );
    const isCommitted = ({ name, slot }: Effect): boolean =>
      slot === undefined
        ? log.find(StepKind.RUN, name) !== undefined && !isUndone(log, name)
        : hasChild(slot);
    for (const [, { value = "", position }] of log.markers("detour:")) {
      const detour = JSON.parse(value) as Detour;
      const effects = detour.effects.filter(isCommitted);
      if (!this.#earlier.has(detour.skipped)) this.#startedAt.set(detour.skipped, position);
      if (detour.hasRejoined !== true) this.#earlier.set(detour.skipped, { ...detour, effects });
      else this.#earlier.delete(detour.skipped);
    }
  }

  /** Whether a deploy may have added an unfinished call: it has no record, or one from a detour. */
  mayBeAdded(position: number | undefined): boolean {
    if (position === undefined) return true;
    return [...this.#earlier.keys()].some((key) => (this.#startedAt.get(key) ?? 0) < position);
  }

  /** Call it for each step, wait and child outside steps, before it can have an effect. */
  onCall(effect: Effect | undefined, isNew: boolean, isParallel: boolean): void {
    const { calls } = this.#run;
    if (effect !== undefined) this.#reached.add(effect.slot ?? effect.name);
    if (this.#current !== undefined && calls.wasCalled(this.#current.skipped)) {
      this.#write({ ...this.#current, effects: [], hasRejoined: true });
      this.#current = undefined;
    }
    if (!isNew || this.#checkEarlier(!isParallel)) return;
    const skipped = this.calls.at(-1)?.key;
    const { effects = [], isParallel: wasParallel = isParallel } = this.#current ?? {};
    if (skipped === undefined || calls.wasCalled(skipped)) return;
    if (effects.length >= MAX_EFFECTS || (this.#current && !effect)) return;
    this.#write(
      (this.#current = { skipped, effects: effects.concat(effect ?? []), isParallel: wasParallel }),
    );
  }

  /** Called when the handler has thrown an error that is not that of a step. */
  onThrown(): void {
    const { calls } = this.#run;
    const repeated = [...this.#earlier.values()].filter(
      (detour) => detour.hasThrown !== true && this.#missedIn(detour) === undefined,
    );
    for (const detour of [...repeated, this.#current])
      if (detour !== undefined && !calls.wasCalled(detour.skipped))
        this.#write({ ...detour, hasThrown: true });
  }

  /** Called when the handler has returned. A step with which an earlier run ended may have been its compensation. */
  checkResult(): void {
    if (this.#checkEarlier(true)) return;
    const { calls, log } = this.#run;
    for (const call of this.calls) {
      const wasLast = call === this.calls.at(-1) || this.#earlier.has(call.key);
      if (wasLast && isStep(call) && !calls.wasCalled(call.key))
        log.addNotice("path-changed", call.step.name);
    }
  }

  /**
   * Returns whether it has stopped the run.
   * @param isSettled no other branch can still repeat a detour
   */
  #checkEarlier(isSettled: boolean): boolean {
    const run = this.#run;
    for (const detour of this.#earlier.values()) {
      const missed = run.calls.wasCalled(detour.skipped) ? this.#missedIn(detour) : undefined;
      if (missed === undefined) continue;
      if (detour.hasThrown === true && (isSettled || !detour.isParallel)) {
        run.diverge(returnError(run, detour, missed));
        return true;
      }
      if (isSettled) run.log.addNotice("path-changed", missed.name);
    }
    return false;
  }

  #missedIn({ effects }: Detour): Effect | undefined {
    return effects.find(({ name, slot = name }) => !this.#reached.has(slot));
  }

  #write(detour: Detour): void {
    const run = this.#run;
    run.beforeNextEffect(run.log.appendNumbered("detour:", JSON.stringify(detour)), "its path");
  }
}

/** The steps of finished rollbacks, and those that followed an error whose step an operator has retried. */
function obsoletePositions({ log }: RunState): (position: number) => boolean {
  const [reruns, rollbacks] = [log.positionsOf("rerun:"), log.positionsOf("rolled-back:")];
  const rangeFrom = (from: number, ends: readonly number[]): [number, number] => [
    from,
    ends.find((end) => end > from) ?? -1,
  ];
  const ranges = log.positionsOf("rollback:").map((from) => rangeFrom(from, rollbacks));
  const failures = [
    ...Array.from(log.markers("ended:"), ([id]) => log.findMarker(`failed:${id}`)?.position ?? 0),
    ...log.positionsOf("children:"),
  ];
  if (reruns.length > 0) ranges.push(...failures.map((from) => rangeFrom(from, reruns)));
  return (position) => ranges.some(([from, to]) => contains({ from, to }, position));
}

/** Only the operator knows which steps were undone. A retry from any later one would pass the compensation. */
function returnError(run: RunState, { skipped }: Detour, { name, slot }: Effect): Error {
  const first = run.log.steps.map(stepNameOf).find((step) => step !== undefined);
  const command = `taskmesh retry ${run.options.task.id} --from-step ${shellQuote(name)}`;
  const children = childrenHint(run.log);
  return new ReplayDivergedError(
    `an earlier run ${slot === undefined ? "ran step" : "submitted"} "${name}" instead of reaching ${labelOf(skipped)}, and threw. ` +
      "This run would continue as if that had not happened. Move the code that can fail into a step. " +
      `Check the effect of "${name}". ${children}` +
      (slot === undefined ? `If it undid nothing, run "${command}". ` : "") +
      "If it undid steps, retry with --from-step and the first undone step" +
      (children === "" ? repeatHint(run, "This command repeats all steps", first) : ""),
  );
}
