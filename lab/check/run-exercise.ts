// Searches an exercise's runs for a failure, then replays the failing run to record its trace.
import { format } from "node:util";
import { Violation } from "../../test/simulation/raft/violation.js";
import type { Exercise } from "../exercises.js";
import type { Observer, Run } from "./run.js";
import { SCENARIOS } from "./scenarios.js";
import { describeCall } from "../rules/describe-call.js";
import { excerpt, parseEvent, type TraceLine } from "../report/excerpt.js";
import { LearnerError, probe } from "../rules/probe.js";
import { property, propertyOf, PropertyViolation } from "./properties.js";
import { type Failure, failure, type Verdict } from "./verdict.js";

const NO_VIOLATION = "No other property was violated in these runs, but a result was wrong.";
const CONSOLE_METHODS = ["log", "info", "debug", "warn", "error"] as const;

/**
 * Prefers a violated property to a merely wrong result, because it shows why the rule exists.
 *
 * @param file the learner's file, to locate exceptions
 * @param onProgress called before each run
 */
export function runExercise(exercise: Exercise, file: string, onProgress: () => void): Verdict {
  const runs = SCENARIOS[exercise.scenario];
  let firstMismatch: Run | undefined;
  redirectConsole(() => undefined);
  for (const run of runs) {
    onProgress();
    probe.onMismatch = () => {
      firstMismatch ??= run;
    };
    if (tryRun(run) !== undefined) return explain(exercise, file, run);
  }
  if (firstMismatch !== undefined) return explain(exercise, file, firstMismatch);
  return { kind: "passed", runs: runs.length, calls: probe.calls };
}

function tryRun(run: Run, observer?: Observer): LearnerError | PropertyViolation | undefined {
  try {
    run(observer);
    return undefined;
  } catch (error) {
    if (error instanceof LearnerError || error instanceof PropertyViolation) return error;
    if (!(error instanceof Violation)) throw error;
    if (error.cause instanceof LearnerError) return error.cause;
    return new PropertyViolation(propertyOf(error), error.detail);
  }
}

function explain({ relevant }: Exercise, file: string, run: Run): Failure {
  const lines: TraceLine[] = [];
  let node = "";
  probe.onMismatch = (mismatch) => {
    lines.push({ kind: "wrong", time: "", node, text: describeCall(mismatch) });
  };
  redirectConsole((...args) => lines.push({ kind: "log", time: "", node, text: format(...args) }));
  const error = tryRun(run, {
    onLine: (line) => {
      const event = parseEvent(line);
      if (event !== undefined) lines.push(event);
    },
    onEnter: (id) => {
      node = id;
    },
  });
  if (error instanceof LearnerError) {
    const history = lines.filter(({ kind }) => kind !== "wrong");
    const trace = excerpt(history, relevant, node);
    return failure(property("exception"), describeException(error, file), trace);
  }
  if (error === undefined) {
    return failure(property("contract"), NO_VIOLATION, excerpt(lines, relevant, undefined));
  }
  const violation = error.property === "liveness" ? undefined : error.message;
  return failure(property(error.property), error.message, excerpt(lines, relevant, violation));
}

function describeException({ message: name, cause }: LearnerError, file: string): string {
  const stack = cause instanceof Error ? (cause.stack ?? "") : "";
  const frame = stack.split("\n").find((line) => /^\s+at /.test(line) && line.includes(file));
  const position = frame?.match(/(:\d+:\d+)\)?$/)?.[1];
  return `${name} threw ${String(cause)}${position === undefined ? "" : `\nat ${file}${position}`}`;
}

/** Debug output would otherwise be printed for thousands of calls. */
function redirectConsole(write: (...args: unknown[]) => unknown): void {
  Object.assign(console, Object.fromEntries(CONSOLE_METHODS.map((name) => [name, write])));
}
