// Validates steps, events and suspensions before they enter the log.
import { QueueError, requireThat } from "../../contract/errors.js";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import {
  RESERVED_STEP_PREFIX,
  STEP_LIMITS,
  SUBMISSION_LIMITS,
} from "../../contract/input/request-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { StepKind, type StepWrite, type Suspension } from "../../gen/mesh/v1/steps.js";
import { MARKER } from "../state/step-markers.js";
import { MAX_VALUE_BYTES, tooLargeRule } from "../../contract/input/value-limits.js";

const NAME_RULE = `must have 1 to ${STEP_LIMITS.nameLength} characters and no control characters`;
const UNDOABLE_RULE = `must start with "${MARKER.undoable}" if kind is UNDOABLE`;
const DURATION_RULE = `must be at most ${SUBMISSION_LIMITS.aheadMs} ms (ten years)`;

const WAKE_EVENT = new RegExp(`^${RESERVED_STEP_PREFIX}wake:\\d+$`);

/** @throws QueueError "invalid_field" */
export function checkStep({ kind, name, value, durationMs }: StepWrite): void {
  const isWait = kind === StepKind.SLEEP || kind === StepKind.EVENT;
  const isUndoable = kind === StepKind.UNDOABLE;
  requireThat(
    isWait || isUndoable || kind === StepKind.RUN,
    "kind",
    "must be RUN, SLEEP, EVENT or UNDOABLE",
  );
  requireThat(!isUndoable || name.startsWith(MARKER.undoable), "name", UNDOABLE_RULE);
  requireThat(!isWait || value === "", "value", "must be empty for a wait");
  requireThat(
    kind !== StepKind.SLEEP || durationMs !== undefined,
    "durationMs",
    "is required for a sleep",
  );
  requireThat((durationMs ?? 0) <= SUBMISSION_LIMITS.aheadMs, "durationMs", DURATION_RULE);
  checkName(name);
  checkValue(name, value);
}

/** @throws QueueError "invalid_field" */
export function checkEvent(name: string, value: string): void {
  checkName(name);
  const isStepResult = name.startsWith(MARKER.late);
  const [bytes, maxBytes] = [Buffer.byteLength(value), STEP_LIMITS.eventValueBytes];
  if (bytes > maxBytes && !isStepResult) {
    throw invalidValue(
      name,
      `has ${bytes} bytes, but the limit is ${maxBytes}: store it elsewhere and pass a reference`,
    );
  }
  checkValue(name, value);
}

function checkName(name: string): void {
  requireThat(isStepName(name), "name", NAME_RULE);
}

function checkValue(name: string, value: string): void {
  if (value === "") return;
  const bytes = Buffer.byteLength(value);
  if (bytes > MAX_VALUE_BYTES) throw invalidValue(name, tooLargeRule(bytes, MAX_VALUE_BYTES));
  const fault = jsonFaultOf(value);
  if (fault === undefined) return;
  const path = fault.path.length > 0 ? `at ${fault.path.join(".")} ` : "";
  throw invalidValue(name, fault.kind === "syntax" ? "is not valid JSON" : path + fault.problem);
}

/** A wait for children has no name, so errors name the marker in which TypeScript or Python stores its outcome. */
const CHILDREN_WAIT = new RegExp(`^${RESERVED_STEP_PREFIX}(children|counted)(:\\d+)+$`);

/** @throws QueueError "invalid_field" */
export function checkFromStep(name: string, dependents = false): void {
  requireThat(isStepName(name), "fromStep", NAME_RULE);
  requireThat(
    !name.startsWith(RESERVED_STEP_PREFIX) || CHILDREN_WAIT.test(name),
    "fromStep",
    `must not start with "${RESERVED_STEP_PREFIX}"`,
  );
  requireThat(
    !dependents,
    "fromStep",
    "cannot be combined with dependents: retry those separately",
  );
}

/** @throws QueueError "invalid_field" */
export function checkEventId(name: string, eventId: string): void {
  requireThat(isStepName(eventId), "eventId", NAME_RULE);
  requireThat(
    isQueueable(name),
    "name",
    `must have at most ${STEP_LIMITS.queuedNameLength} UTF-16 code units and not start with "${RESERVED_STEP_PREFIX}" if eventId is set`,
  );
}

export function unknownStepError(id: string, fromStep: string): QueueError {
  const message = `task ${id} has no step ${JSON.stringify(fromStep)}: set fromStep to a step, sleep or wait that it has recorded`;
  return new QueueError("invalid_field", message, { field: "fromStep" });
}

export function undoUnsupportedError(id: string): QueueError {
  const message = `task ${id} has had a rollback, which this worker's SDK does not support: upgrade the worker, and retry the task`;
  return new QueueError("invalid_field", message, { field: "supportsUndo" });
}

/** Whether an event can be stored under a numbered form of its name. */
export function isQueueable(name: string): boolean {
  return name.length <= STEP_LIMITS.queuedNameLength && !name.startsWith(RESERVED_STEP_PREFIX);
}

/** Whether the name has the form of `wakeEventOf`. */
export function isWakeEvent(name: string): boolean {
  return WAKE_EVENT.test(name);
}

/** Why a suspension is invalid, if it is. */
export function suspensionProblem({
  sleeps,
  events,
  children,
  descendants,
  snoozeMs,
}: Suspension): string | undefined {
  if (descendants === true && !children) return "descendants requires children";
  // Only one wake event is exempt, so that the limit still bounds the size of a suspension.
  const waitCount = sleeps.length + events.length - Number(events.some(isWakeEvent));
  if (sleeps.length + events.length === 0 && !children && snoozeMs === undefined) {
    return "a suspension must set sleeps, events, children or snooze_ms";
  }
  if (waitCount > STEP_LIMITS.openWaits) {
    return `a task can wait for ${STEP_LIMITS.openWaits} sleeps and events at a time, not ${waitCount}: use child tasks`;
  }
  if (![...sleeps, ...events].every(isStepName)) return `the name of a wait ${NAME_RULE}`;
  return (snoozeMs ?? 0) > SUBMISSION_LIMITS.aheadMs ? `a snooze ${DURATION_RULE}` : undefined;
}

function isStepName(name: string): boolean {
  // A character can take two UTF-16 units.
  const { nameLength } = STEP_LIMITS;
  const isWithinLimit =
    name.length <= nameLength ||
    (name.length <= 2 * nameLength && Array.from(name).length <= nameLength);
  return name !== "" && isWithinLimit && isPlain(name);
}

function invalidValue(name: string, problem: string): QueueError {
  return new QueueError("invalid_field", `the value of ${JSON.stringify(name)} ${problem}`, {
    field: "value",
  });
}
