// Decides which attempt caused a host's exit, and the results of the interrupted attempts. The culprit fails
// with an error that suggests a fix. The others run again without using an attempt. If the culprit is unknown,
// every started attempt is a suspect.
import type { TaskError } from "../../gen/mesh/v1/task.js";
import type { TaskAssignment } from "../attempts/executor/attempt.js";
import { type AttemptResult, describeThrown } from "../attempts/outcome.js";
import type { AttemptNumber, CrashReport } from "../protocol/messages.js";
import type { HostExit } from "./carrier.js";

/** The maximum number of types listed in a reason. */
const MAX_NAMED_TYPES = 5;

/** The evidence about a host's exit. */
export interface HostEvidence {
  readonly end: HostExit;
  /** The host's own report of why it was exiting. */
  readonly crashReport: Omit<CrashReport, "kind"> | undefined;
  /** Set if the node terminated the host for not responding. */
  readonly blocked:
    | {
        /**
         * The attempt whose code was running. 0 means none, as in a module-level timer. Undefined if unknown.
         */
        readonly number: AttemptNumber | undefined;
        readonly forMs: number;
      }
    | undefined;
  readonly heapMb: number;
  /** The attempts that were assigned and not reported, by number. */
  readonly attempts: ReadonlyMap<AttemptNumber, TaskAssignment>;
  /** Recently finished attempts, whose callbacks may still be running. */
  readonly finishedAttempts: Pick<Map<AttemptNumber, TaskRef>, "get">;
  /** No attempt with a higher number had started. */
  readonly startedThrough: AttemptNumber;
}

export interface HostVerdict {
  /** A description for logs and health reports. */
  readonly description: string;
  readonly culprit: TaskRef | undefined;
  readonly results: ReadonlyMap<AttemptNumber, AttemptResult>;
}

interface Cause {
  readonly description: string;
  readonly remedy: string;
  /** The responsible attempt, or 0 if none is identified. */
  readonly number: AttemptNumber;
  /** Whether to blame the running attempt if there was only one. */
  readonly blamesSoleAttempt: boolean;
  readonly error?: TaskError | undefined;
}

export function verdictOf(evidence: HostEvidence): HostVerdict {
  const { attempts, finishedAttempts, startedThrough } = evidence;
  const cause = causeOf(evidence);
  const started = [...attempts.keys()].filter((number) => number <= startedThrough);
  const [firstStarted = 0, ...others] = started;
  const identifiedNumber = attempts.has(cause.number) ? cause.number : 0;
  const culpritNumber =
    identifiedNumber === 0 && cause.blamesSoleAttempt && others.length === 0
      ? firstStarted
      : identifiedNumber;
  const running = attempts.get(culpritNumber);
  const culprit = running ?? finishedAttempts.get(cause.number);
  const description =
    running === undefined
      ? reasonWithoutRunningCulprit(cause, culprit)
      : `${nameOf(running)} ${cause.description}`;
  const results = new Map<AttemptNumber, AttemptResult>();
  for (const number of attempts.keys()) {
    if (number === culpritNumber && running !== undefined) {
      results.set(number, failureOfCulprit(running, cause));
    } else {
      const lost = culprit === undefined && number <= startedThrough;
      // The reason is stored with the task, so it must not name those of other queues.
      const isNear = (one: TaskRef | undefined): boolean =>
        one?.queue === attempts.get(number)?.queue;
      const suspects = started.filter((one) => isNear(attempts.get(one)));
      const reason = lost
        ? `the handler host exited while running ${typesOf(suspects, attempts)}: ${cause.description}`
        : `the handler host exited${culprit === undefined || isNear(culprit) ? `: ${description}` : " because of a task in another queue"}`;
      results.set(number, { kind: "handed-back", reason, lost });
    }
  }
  return { description, culprit, results };
}

/**
 * If the responsible attempt has already finished, there is no task error to carry the fix, so the description
 * includes it.
 */
function reasonWithoutRunningCulprit(
  { description, remedy, error }: Cause,
  finished: TaskRef | undefined,
): string {
  if (finished === undefined) return description;
  const errorSuffix = error === undefined ? "" : `: ${error.message}`;
  return `${nameOf(finished)} ${description} after its attempt finished${errorSuffix}; ${remedy}`;
}

function nameOf({ type, taskId }: TaskRef): string {
  return `${type} (task ${taskId})`;
}

function causeOf({ end, crashReport, blocked, heapMb }: HostEvidence): Cause {
  if (blocked !== undefined) {
    return {
      description: `blocked its thread for ${Math.round(blocked.forMs).toLocaleString("en-US")} ms`,
      remedy: "give it `thread: true`",
      number: blocked.number ?? 0,
      blamesSoleAttempt: blocked.number === undefined,
    };
  }
  if (crashReport !== undefined) {
    const { number, cause, error } = crashReport;
    const remedy =
      error === undefined
        ? "return or throw instead"
        : "await or catch its asynchronous work, so that only its own attempt fails";
    return { description: cause, remedy, number, blamesSoleAttempt: false, error };
  }
  return { ...describeExit(end, heapMb), number: 0, blamesSoleAttempt: true };
}

function describeExit(exit: HostExit, heapMb: number): Pick<Cause, "description" | "remedy"> {
  switch (exit.kind) {
    case "out-of-memory":
      return {
        description: `filled the heap of its handler host, ${heapMb} MB`,
        remedy: "reduce its memory use, or raise nodes.heapMb",
      };
    case "exited":
      return {
        description: `terminated its handler host: ${exit.cause}`,
        remedy: "see the node's preceding log and output",
      };
    case "failed":
      return {
        description: `terminated its handler host: ${describeThrown(exit.error)}`,
        remedy: "see the node's log",
      };
  }
}

function failureOfCulprit(culprit: TaskRef, cause: Cause): AttemptResult {
  const { description, remedy, error } = cause;
  const errorSuffix = error === undefined ? "" : `: ${error.message}`;
  const message = `${nameOf(culprit)} ${description}${errorSuffix}; ${remedy}`;
  const name = error?.name ?? "HandlerHostEnded";
  return {
    kind: "failure",
    failure: {
      error: { name, message, stack: error?.stack ?? "", details: error?.details },
      retryable: name !== "NonRetryableError",
      timedOut: false,
    },
  };
}

function typesOf(
  numbers: readonly AttemptNumber[],
  attempts: ReadonlyMap<AttemptNumber, TaskAssignment>,
): string {
  const types = [...new Set(numbers.flatMap((number) => attempts.get(number)?.type ?? []))];
  const suffix = types.length > MAX_NAMED_TYPES ? " and others" : "";
  return `${types.slice(0, MAX_NAMED_TYPES).join(", ")}${suffix}`;
}

/** The task that some code belongs to. */
export type TaskRef = Pick<TaskAssignment, "type" | "taskId" | "queue">;
