// Detects that a replay diverges from the task's recorded steps: the handler starts new work although an
// earlier run made other calls at that point. The cause is a deploy, or code that depends on something
// unrecorded.
//
// To rule out a difference in timing, a replay can be *paced*, which delivers the stored outcomes with their
// original timing.
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import { StepKind } from "../../gen/mesh/v1/steps.js";
import { type Call, type CallRecord, labelFor } from "./call-record.js";
import { handlerSteps } from "./recorded-starts.js";
import type { StepLog, StoredStep } from "./step-log.js";
import type { Turn } from "./turns.js";

export const RESTORE_CODE_REMEDY =
  "Restore the earlier code, or cancel the task and submit it again";

/**
 * Longer runs are not replayed at their original pace, because every deploy that adds a step costs this delay
 * once.
 */
const MAX_PACED_MS = 60_000;

export interface RecordedCall {
  readonly step: StoredStep;
  readonly label: string;
  /** How many times the handler had used the label, including this call. */
  readonly count: number;
}

/** The handler's recorded steps and waits, by position. */
export function recordedCalls(log: StepLog): RecordedCall[] {
  const waits = ["waiting:", "children:"].flatMap((prefix) =>
    Array.from(log.markers(prefix), ([number, step]) => ({
      step,
      label: "waitForChildren",
      count: Number.parseInt(number, 10),
    })),
  );
  // A retried step can take another branch than the attempt that it failed.
  const voided = Array.from(log.markers("rethrown:"), ([id, { position }]) => ({
    from: log.findMarker(`failed:${id}`)?.position ?? position,
    to: position,
  }));
  return handlerSteps(log)
    .map((step) => ({ step, label: labelFor(step), count: 1 }))
    .concat(waits)
    .filter(
      ({ step }) => !voided.some(({ from, to }) => from < step.position && step.position < to),
    )
    .sort((a, b) => a.step.position - b.step.position);
}

export class DivergenceDetector {
  readonly #log: StepLog;
  readonly #calls: CallRecord;
  /** Recorded calls that the handler may not have repeated yet, by position. */
  readonly #recorded: RecordedCall[];
  readonly #byLabel: ReadonlyMap<string, StoredStep>;
  /** For each paced run, by fence: the position up to which it is paced, and the offset of its clock. */
  readonly #paced = new Map<number, { readonly to: number; offsetMs?: number }>();
  /** By fence, the start time of that run's first delivered step. */
  readonly #firstStartsMs = new Map<number, number>();
  /** A paced replay has diverged too, so the code has changed. */
  #hasPacedReplayFailed = false;

  /** @param paced the step positions up to which earlier runs are replayed at their original pace */
  constructor(log: StepLog, calls: CallRecord, paced: readonly number[]) {
    this.#log = log;
    this.#calls = calls;
    this.#recorded = recordedCalls(log);
    this.#byLabel = new Map(this.#recorded.map(({ label, step }) => [label, step]));
    for (const { step } of this.#recorded) {
      if (paced.includes(step.position)) this.#paced.set(step.fence, { to: step.position });
    }
  }

  /** Whether the record has a call after the outcome that this run has not made. */
  continuesAfter(turn: Turn): boolean {
    let last = this.#recorded.at(-1);
    for (; last !== undefined && this.#wasCalled(last); last = this.#recorded.at(-1))
      this.#recorded.pop();
    return last !== undefined && last.step.position > this.#forkPositionOf(turn);
  }

  /**
   * Explains why a new call after an outcome is probably on a different branch than the recorded one. Undefined
   * if it is not.
   */
  wrongBranchReason(call: Call, turn: Turn): string | undefined {
    const expected = this.#expectedAfter(turn);
    if (expected === undefined || call.label.includes(`"${RESERVED_STEP_PREFIX}`)) return undefined;
    const { label } = turn.call;
    const divergence = `this replay reached ${call.label} instead of ${expected.label}`;
    const loss = turn.loss?.();
    if (loss !== undefined) return `${divergence}, after an error of ${label} that ${loss}`;
    const concurrentLabel = this.#missingConcurrentCall(label)?.label;
    if (concurrentLabel === undefined) return undefined;
    return `${concurrentLabel} ended before ${label} in an earlier run but is now missing, and ${divergence}. ${RESTORE_CODE_REMEDY}`;
  }

  recordDelivery(position: number): void {
    const step = this.#log.steps[position];
    if (step?.kind === StepKind.RUN && !this.#firstStartsMs.has(step.fence))
      this.#firstStartsMs.set(step.fence, step.startedAtMs);
  }

  /**
   * For a divergence after this outcome, the position up to which to retry at the original pace. Undefined if
   * that would not help.
   */
  positionToPace(turn: Turn): number | undefined {
    const step = this.#expectedAfter(turn)?.step;
    if (step === undefined) return undefined;
    this.#hasPacedReplayFailed ||= step.position <= (this.#paced.get(step.fence)?.to ?? -1);
    const elapsedMs = step.startedAtMs - (this.#firstStartsMs.get(step.fence) ?? Infinity);
    return !this.#hasPacedReplayFailed && elapsedMs > 0 && elapsedMs <= MAX_PACED_MS
      ? step.position
      : undefined;
  }

  /** When the outcome at `position` is due, if its run is being paced; otherwise 0. */
  dueMs(position: number, nowMs: number): number {
    const step = this.#paced.size === 0 ? undefined : this.#log.steps[position];
    const pace = step?.kind === StepKind.RUN ? this.#paced.get(step.fence) : undefined;
    if (step === undefined || pace === undefined || position > pace.to) return 0;
    pace.offsetMs ??= nowMs - step.startedAtMs;
    return (step.finishedAtMs ?? 0) + pace.offsetMs;
  }

  #expectedAfter(turn: Turn): RecordedCall | undefined {
    if (!this.continuesAfter(turn)) return undefined;
    const position = this.#forkPositionOf(turn);
    return this.#recorded.find((one) => one.step.position > position && !this.#wasCalled(one));
  }

  /** The position from which the earlier run continued. It did not wait for a step that lost a race. */
  #forkPositionOf({ call, position }: Turn): number {
    if (this.#byLabel.get(call.label)?.kind !== StepKind.RUN) return position;
    return Math.min(position, this.#missingConcurrentCall(call.label)?.step.position ?? Infinity);
  }

  /** A recorded call that this run has not made, and that finished while the labelled call was in flight. */
  #missingConcurrentCall(label: string): RecordedCall | undefined {
    const labelledStep = this.#byLabel.get(label);
    if (labelledStep === undefined) return undefined;
    return this.#recorded.find((recorded) => {
      const { finishedAtMs = Infinity } = recorded.step;
      const finishedMeanwhile =
        labelledStep.startedAtMs < finishedAtMs && finishedAtMs <= (labelledStep.finishedAtMs ?? 0);
      return finishedMeanwhile && !this.#wasCalled(recorded);
    });
  }

  #wasCalled({ label, count }: RecordedCall): boolean {
    return (this.#calls.counts.get(label) ?? 0) >= count;
  }
}
