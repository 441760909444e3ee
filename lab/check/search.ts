// Searches an exercise's runs for a failure, shrinks the failing run, and replays it to record its trace.
import path from "node:path";
import { createContext, Script } from "node:vm";
import { failure, PropertyViolation } from "./properties.js";
import { Recorder, type RecorderOptions } from "./recorder.js";
import type { Run } from "./run.js";
import type { Failure, Verdict } from "./verdict.js";

/** One run normally takes well under a second. */
export const RUN_TIMEOUT_MS = 8_000;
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

const UNTIL_HARM: RecorderOptions = { keepsSteps: false, failsOnHazard: false };
const UNTIL_HAZARD: RecorderOptions = { keepsSteps: false, failsOnHazard: true };

export class Search {
  /** Only a script can be interrupted. */
  readonly #script = new Script("run.play(recorder)");
  readonly #context = createContext();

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
      const outcome = this.#play(run, UNTIL_HARM);
      // A stall after an unsafe step explains less than that step does.
      if (outcome.violation?.property === "liveness" && outcome.recorder.hasHazard) {
        hazardous ??= run;
        break;
      }
      if (outcome.violation !== undefined) {
        const next = runs.slice(position + 1, position + 1 + LOOKAHEAD_RUNS);
        return this.#explain(this.#shrink(this.#preferLostTask(outcome, next)));
      }
      if (outcome.recorder.hasHazard) hazardous ??= run;
      calls += outcome.recorder.calls;
    }
    if (hazardous !== undefined)
      return this.#explain(this.#shrink(this.#play(hazardous, UNTIL_HAZARD)));
    return { kind: "passed", runs: runs.length, calls };
  }

  #play(run: Run, options: RecorderOptions): Outcome {
    this.onRun();
    const recorder = new Recorder(options);
    Recorder.current = recorder;
    try {
      this.#script.runInContext(Object.assign(this.#context, { run, recorder }), {
        timeout: RUN_TIMEOUT_MS,
        displayErrors: false,
      });
      return { run, recorder, violation: undefined };
    } catch (error) {
      if (error instanceof PropertyViolation) return { run, recorder, violation: error };
      if ((error as NodeJS.ErrnoException).code !== "ERR_SCRIPT_EXECUTION_TIMEOUT") throw error;
      // It is not shrunk, because every attempt would wait for the timeout.
      return this.#play(
        { play: (next) => run.play(next) },
        { ...options, hangingCall: recorder.calls },
      );
    }
  }

  /** Logs can diverge at a no-op, which harms no user. Another run may show the same mistake with a task. */
  #preferLostTask(found: Outcome, runs: readonly Run[]): Outcome {
    if (found.violation?.property !== "state machine safety" || !found.recorder.hasHazard)
      return found;
    for (const run of runs) {
      const outcome = this.#play(run, UNTIL_HARM);
      if (outcome.violation?.property === "no lost tasks") return outcome;
      if (outcome.violation?.property === "termination") break;
    }
    return found;
  }

  /** Removes faults for as long as the same property is violated, and no later. */
  #shrink(best: Outcome, budget = { runs: MAX_SHRINK_RUNS, calls: MAX_SHRINK_CALLS }): Outcome {
    const latestMs = best.recorder.subject.nowMs() + SHRINK_SLACK_MS;
    for (const run of best.run.simpler?.() ?? []) {
      if (budget.runs <= 0 || budget.calls <= 0) break;
      const next = this.#play(run, best.recorder.options);
      if (next.violation?.property === "termination") break;
      budget.runs -= 1;
      budget.calls -= next.recorder.calls;
      const isSame = next.violation?.property === best.violation?.property;
      if (isSame && next.recorder.subject.nowMs() <= latestMs) return this.#shrink(next, budget);
    }
    return best;
  }

  #explain(found: Outcome): Failure {
    const { violation, recorder } = this.#play(found.run, {
      ...found.recorder.options,
      keepsSteps: true,
    });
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
