// Validates facts, marks, events and suspensions before they enter the log.
import { QueueError, requireThat } from "../../contract/errors.js";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import {
  RESERVED_STEP_PREFIX,
  STEP_LIMITS,
  SUBMISSION_LIMITS,
} from "../../contract/input/request-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { StepKind, type StepWrite, type Suspension } from "../../gen/mesh/v1/steps.js";
import {
  CallKind,
  type Fact,
  FactType,
  Reversal,
  type Resolution,
} from "../../gen/mesh/v1/workflow.js";
import { isUlid } from "../../contract/input/identifiers.js";
import { stringOf } from "../../contract/input/json-parts.js";
import { MAX_VALUE_BYTES, tooLargeRule } from "../../contract/input/value-limits.js";

const NAME_RULE = `must have 1 to ${STEP_LIMITS.nameLength} characters and no control characters`;
const PREFIX_RULE = `must not start with "${RESERVED_STEP_PREFIX}"`;
const SCOPE_RULE = `must have at most ${STEP_LIMITS.scopeLength} characters`;
const DIGEST_RULE = `must have at most ${STEP_LIMITS.digestLength} characters`;
const DURATION_RULE = `must be at most ${SUBMISSION_LIMITS.aheadMs} ms (ten years)`;

const MARK_NAME = new RegExp(`^${RESERVED_STEP_PREFIX}(start|final):\\d{1,16}$`);

/** Whether it records that an attempt has started, or that its task must not run again. */
export function isMark({ kind, name }: Pick<StepWrite, "kind" | "name">): boolean {
  return kind === StepKind.RUN && MARK_NAME.test(name);
}

/** @throws QueueError "invalid_field" */
export function checkStep(step: StepWrite): void {
  const { kind, fact, value } = step;
  if (fact === undefined) {
    requireThat(isMark(step), "fact", "is required for a step: upgrade the worker");
    requireThat(value === "", "value", "must be empty for a mark");
    return;
  }
  requireThat(kind === StepKind.FACT, "kind", "must be FACT if fact is set");
  checkFact(fact, value);
}

function checkFact(fact: Fact, value: string): void {
  const { type, kind, name, reversal, childId } = fact;
  const isStop = type === FactType.STOPPED;
  requireThat(
    type >= FactType.STARTED && type <= FactType.STOPPED,
    "fact.type",
    "must be one that a worker writes",
  );
  requireThat(fact.sequence > 0, "fact.sequence", "must start at 1");
  requireThat(
    reversal !== Reversal.UNRECOGNIZED && reversal in Reversal,
    "fact.reversal",
    "is not a valid mesh.v1.Reversal",
  );
  const hasCall = kind > CallKind.UNSPECIFIED && kind < CallKind.SUBMIT;
  const isSubject = isStop && (kind === CallKind.UNSPECIFIED || kind === CallKind.SUBMIT);
  requireThat(hasCall || isSubject, "fact.kind", "must be the kind of a call");
  requireThat(
    kind === CallKind.UNSPECIFIED ? name === "" : isStepName(name),
    "fact.name",
    NAME_RULE,
  );
  for (const field of ["event", "slot"] as const)
    requireThat(fact[field] === "" || isStepName(fact[field]), `fact.${field}`, NAME_RULE);
  requireThat(fact.scope.length <= STEP_LIMITS.scopeLength, "fact.scope", SCOPE_RULE);
  requireThat(fact.key.length <= STEP_LIMITS.digestLength, "fact.key", DIGEST_RULE);
  requireThat(fact.digest.length <= STEP_LIMITS.digestLength, "fact.digest", DIGEST_RULE);
  const needsChild = type === FactType.STARTED && kind === CallKind.INVOKE;
  requireThat(
    childId === "" ? !needsChild : isUlid(childId),
    "fact.childId",
    "must be the id of a task",
  );
  requireThat((fact.delayMs ?? 0) <= SUBMISSION_LIMITS.aheadMs, "fact.delayMs", DURATION_RULE);
  checkValue(name, value);
  if (!isStop) return;
  const isReason =
    Buffer.byteLength(value) <= STEP_LIMITS.reasonBytes && stringOf(value) !== undefined;
  requireThat(
    isReason,
    "value",
    `must be a JSON string of at most ${STEP_LIMITS.reasonBytes} bytes for a stop`,
  );
}

/** @throws QueueError "invalid_field" */
export function checkResolution({ step, done, value }: Resolution): void {
  requireThat(
    done || value === "",
    "resolution.value",
    "requires done: a step that is not done has no result",
  );
  checkValue(step, value, "resolution.value");
}

/** @throws QueueError "invalid_field" */
export function checkEvent(name: string, value: string): void {
  requireThat(isStepName(name), "name", NAME_RULE);
  requireThat(!name.startsWith(RESERVED_STEP_PREFIX), "name", PREFIX_RULE);
  const [bytes, maxBytes] = [Buffer.byteLength(value), STEP_LIMITS.eventValueBytes];
  if (bytes > maxBytes) {
    throw invalidValue(
      name,
      `has ${bytes} bytes, but the limit is ${maxBytes}: store it elsewhere and pass a reference`,
    );
  }
  checkValue(name, value);
}

function checkValue(name: string, value: string, field = "value"): void {
  if (value === "") return;
  const bytes = Buffer.byteLength(value);
  if (bytes > MAX_VALUE_BYTES)
    throw invalidValue(name, tooLargeRule(bytes, MAX_VALUE_BYTES), field);
  const fault = jsonFaultOf(value);
  if (fault === undefined) return;
  const path = fault.path.length > 0 ? `at ${fault.path.join(".")} ` : "";
  throw invalidValue(
    name,
    fault.kind === "syntax" ? "is not valid JSON" : path + fault.problem,
    field,
  );
}

/** In a task without facts, a wait for children has no name, so errors name the marker that has its outcome. */
const CHILDREN_WAIT = new RegExp(`^${RESERVED_STEP_PREFIX}(children|counted)(:\\d+)+$`);

/** @throws QueueError "invalid_field" */
export function checkFromStep(name: string, dependents = false): void {
  requireThat(isStepName(name), "fromStep", NAME_RULE);
  requireThat(
    !name.startsWith(RESERVED_STEP_PREFIX) || CHILDREN_WAIT.test(name),
    "fromStep",
    PREFIX_RULE,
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
    `must have at most ${STEP_LIMITS.queuedNameLength} UTF-16 code units if eventId is set`,
  );
}

export function unknownStepError(id: string, fromStep: string): QueueError {
  const message = `task ${id} has no step ${JSON.stringify(fromStep)}: set fromStep to a step, sleep or wait that it has recorded`;
  return new QueueError("invalid_field", message, { field: "fromStep" });
}

/** Whether an event can be stored under a numbered form of its name. */
export function isQueueable(name: string): boolean {
  return name.length <= STEP_LIMITS.queuedNameLength;
}

/** Why a suspension is invalid, if it is. */
export function suspensionProblem(suspension: Suspension): string | undefined {
  const { sleeps, events, retries, childIds, children, descendants, snoozeMs } = suspension;
  if (descendants === true && !children) return "descendants requires children";
  if (suspension.failFast === true && (!children || descendants === true))
    return "fail_fast requires children, and cannot be combined with descendants";
  if (suspension.knownEvents === undefined && retries.length + childIds.length > 0)
    return "retries and child_ids require known_events";
  const names = [...sleeps, ...events, ...retries];
  if (names.length + childIds.length === 0 && !children && snoozeMs === undefined) {
    return "a suspension must set sleeps, events, children or snooze_ms";
  }
  const waitCount = Math.max(names.length, childIds.length);
  if (waitCount > STEP_LIMITS.openWaits) {
    return `a task can wait for ${STEP_LIMITS.openWaits} sleeps and events at a time, not ${waitCount}: use child tasks`;
  }
  if (!names.every(isStepName)) return `the name of a wait ${NAME_RULE}`;
  if (!childIds.every(isUlid)) return "child_ids must contain task ids";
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

function invalidValue(name: string, problem: string, field = "value"): QueueError {
  const subject = name === "" ? "the value" : `the value of ${JSON.stringify(name)}`;
  return new QueueError("invalid_field", `${subject} ${problem}`, { field });
}
