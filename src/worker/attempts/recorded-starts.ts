// The recorded steps and waits, in the order in which they started.
//
// A call that directly follows an outcome can still depend on native I/O, as after `Promise.all([io,
// ctx.step(…)])`. In a replay the step is the faster of the two, so another branch could overtake this one. The
// start times reveal that.
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import { StepKind } from "../../gen/mesh/v1/steps.js";
import { type CallRecord, labelFor } from "./call-record.js";
import type { StepLog, StoredStep } from "./step-log.js";

/** The steps and waits that a replay calls again. Excludes markers, early events and nested steps. */
export function handlerSteps(log: StepLog): StoredStep[] {
  const nestedRanges = Array.from(log.markers("nested:"), ([, { position, value = '""' }]) => {
    const outer = log.find(StepKind.RUN, JSON.parse(value) as string);
    return { from: position, to: outer?.position ?? Infinity };
  });
  return log.steps
    .filter(({ name, fence }) => fence !== 0 && !name.startsWith(RESERVED_STEP_PREFIX))
    .filter(
      ({ position }) => !nestedRanges.some(({ from, to }) => from < position && position < to),
    );
}

export class RecordedStarts {
  readonly #calls: CallRecord;
  readonly #firstAtMs: number;
  /** Steps that the handler may not have repeated yet. The earliest is at the end. */
  readonly #steps: StoredStep[];

  constructor(log: StepLog, calls: CallRecord) {
    this.#calls = calls;
    this.#steps = handlerSteps(log).sort((a, b) => b.startedAtMs - a.startedAtMs);
    this.#firstAtMs = this.#steps.at(-1)?.startedAtMs ?? 0;
  }

  /**
   * If a step that started by `atMs` has not been repeated, returns its start time relative to the first step.
   */
  missingBefore(atMs: number): number | undefined {
    for (let next = this.#steps.at(-1); next !== undefined; next = this.#steps.at(-1)) {
      if (!this.#calls.counts.has(labelFor(next)))
        return next.startedAtMs <= atMs ? next.startedAtMs - this.#firstAtMs : undefined;
      this.#steps.pop();
    }
    return undefined;
  }
}
