// Searches an exercise's runs for a failure, shrinks the failing run, and replays it to record its trace.
import path from "node:path";
import { failure, PropertyViolation } from "./properties.js";
import { Recorder } from "./recorder.js";
import type { Run } from "./run.js";
import type { Failure, Verdict } from "./verdict.js";

/** Limits the work of shrinking. Unlike a time limit, it gives the same trace on every machine. */
const MAX_SHRINK_CALLS = 600_000;
const MAX_SHRINK_RUNS = 500;
/** Removing a fault can delay the failure slightly, and still make the trace simpler. */
const SHRINK_SLACK_MS = 100;
const LOOKAHEAD_RUNS = 20;

const NOT_REPEATABLE =
  "This did not happen again when the run was repeated. Keep all state in your objects, " +
  "not in module-level or static variables.";

interface Outcome {
  readonly run: Run;
  readonly recorder: Recorder;
  readonly violation: PropertyViolation | undefined;
}

export class Search {
  /**
   * @param file the learner's file, to locate exceptions
   * @param onRun called before each run
   */
  constructor(
    readonly file: string,
    readonly onRun: () => void,
  ) {}

  /** Prefers harm to a mere hazard, because it shows why the rule exists. */
  judge(runs: readonly Run[]): Verdict {
    let hazardous: Run | undefined;
    let calls = 0;
    for (const [position, run] of runs.entries()) {
      const outcome = this.#play(run, false);
      if (outcome.violation !== undefined) {
        const next = runs.slice(position + 1, position + 1 + LOOKAHEAD_RUNS);
        return this.#explain(this.#shrink(this.#preferLostTask(outcome, next)));
      }
      if (outcome.recorder.hasHazard) hazardous ??= run;
      calls += outcome.recorder.calls;
    }
    if (hazardous !== undefined) return this.#explain(this.#shrink(this.#play(hazardous, true)));
    return { kind: "passed", runs: runs.length, calls };
  }

  #play(run: Run, failsOnHazard: boolean, keepsSteps = false): Outcome {
    this.onRun();
    const recorder = new Recorder({ keepsSteps, failsOnHazard });
    Recorder.current = recorder;
    try {
      run.play(recorder);
      return { run, recorder, violation: undefined };
    } catch (violation) {
      if (!(violation instanceof PropertyViolation)) throw violation;
      return { run, recorder, violation };
    }
  }

  /** Logs can diverge at a no-op, which harms no user. Another run may show the same mistake with a task. */
  #preferLostTask(found: Outcome, runs: readonly Run[]): Outcome {
    if (found.violation?.property !== "state machine safety" || !found.recorder.hasHazard)
      return found;
    const outcomes = runs.map((run) => this.#play(run, false));
    return outcomes.find(({ violation }) => violation?.property === "no lost tasks") ?? found;
  }

  /** Removes faults for as long as the same property is violated, and no later. */
  #shrink(best: Outcome, budget = { runs: MAX_SHRINK_RUNS, calls: MAX_SHRINK_CALLS }): Outcome {
    const latestMs = best.recorder.subject.nowMs() + SHRINK_SLACK_MS;
    for (const run of best.run.simpler?.() ?? []) {
      if (budget.runs <= 0 || budget.calls <= 0) break;
      const next = this.#play(run, best.recorder.options.failsOnHazard);
      budget.runs -= 1;
      budget.calls -= next.recorder.calls;
      const isSame = next.violation?.property === best.violation?.property;
      if (isSame && next.recorder.subject.nowMs() <= latestMs) return this.#shrink(next, budget);
    }
    return best;
  }

  #explain(found: Outcome): Failure {
    const { violation, recorder } = this.#play(
      found.run,
      found.recorder.options.failsOnHazard,
      true,
    );
    if (violation === undefined) {
      const detail = found.violation?.message ?? "A property was violated";
      return failure("determinism", `${detail}\n${NOT_REPEATABLE}`);
    }
    recorder.add("violation", recorder.node, violation.message);
    // Any other violation surfaces far from the line that causes it.
    const isLocal = violation.property === "exception" || violation.property === "interface";
    const detail =
      violation.message + (isLocal ? this.#location(violation.cause ?? violation) : "");
    return failure(violation.property, detail, recorder.steps);
  }

  /** The innermost line of the learner's files on the error's stack. */
  #location(error: unknown): string {
    const directory = path.dirname(this.file) + path.sep;
    const frames = error instanceof Error ? (error.stack ?? "").split("\n") : [];
    const frame = frames.find((line) => /^\s+at /.test(line) && line.includes(directory));
    if (frame === undefined) return "";
    return `\nat ${frame.slice(frame.indexOf(directory)).replace(/\)$/, "")}`;
  }
}
