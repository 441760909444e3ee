// A deterministic simulation, and the simpler ones that a failure can shrink to.
import type { Recorder } from "./recorder.js";

export interface Run {
  /** @throws PropertyViolation */
  play(recorder: Recorder): void;
  /** Variants with fewer faults, the simplest first. */
  simpler?(): Iterable<Run>;
}

/** A run of a list of actions. Any subsequence of the list must be a valid run too. */
export function planRun<Action>(
  plan: readonly Action[],
  play: (plan: readonly Action[], recorder: Recorder) => void,
): Run {
  return {
    play: (recorder) => play(plan, recorder),
    *simpler() {
      for (let count = plan.length; count > 0; count = Math.floor(count / 2)) {
        for (let end = plan.length; end >= count; end -= count) {
          yield planRun(plan.toSpliced(end - count, count), play);
        }
      }
    },
  };
}

export function seeds(first: number, count: number): number[] {
  return Array.from({ length: count }, (_, offset) => first + offset);
}
