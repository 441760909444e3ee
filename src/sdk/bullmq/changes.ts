// Builders for the conditions and changes of transactions. Every variable of the backend holds JSON, a counter or
// a link.
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import type { TaskState } from "../../gen/mesh/v1/task.js";
import type {
  Change,
  Condition,
  EditChange,
  Park,
  Placement,
  SetChange,
  TaskCondition,
  TaskRef,
  VariableRef,
  VariableTest,
} from "../../gen/mesh/v1/transaction.js";
import { numberOf } from "./options.js";

/** Redis accepts any delay or TTL, and the mesh ten years. The margin of a day covers the difference between clocks. */
export const MAX_DURATION_MS = SUBMISSION_LIMITS.aheadMs - 86_400_000;

export function cappedMs(ms: number | undefined): number {
  return Math.min(Math.max(0, Math.ceil(numberOf(ms) ?? 0)), MAX_DURATION_MS);
}

/** Values of an event that only the mesh knows. event-reader.ts fills them in. */
export const FROM_MESH = { subjectId: null, number: true, result: false } as const;

/** The fields of a BullMQ event. */
export type JobEvent = Readonly<Record<string, string | number | boolean | null>>;

export function taskRef(queue: string, fields: Partial<TaskRef>): TaskRef {
  return { queue, id: "", numbered: false, uniqueKey: "", link: "", states: [], ...fields };
}

export function inState(ref: TaskRef, ...states: TaskState[]): TaskRef {
  return { ...ref, states };
}

/** @param owner a task, or the name of a queue */
export function variableRef(owner: TaskRef | string, key: string): VariableRef {
  return typeof owner === "string"
    ? { queue: owner, owner: undefined, key }
    : { queue: "", owner, key };
}

export function memberKey(prefix: string, member: string): string {
  return prefix + JSON.stringify(member);
}

export function memberOf(prefix: string, key: string): string {
  return JSON.parse(key.slice(prefix.length)) as string;
}

// Conditions

export function exists(task: TaskRef, fields?: Partial<TaskCondition>): Condition {
  const value = { task, blocked: false, otherParentThan: undefined, ...fields };
  return { negated: false, kind: { $case: "task", value } };
}

export function isSet(variable: VariableRef, fields?: Partial<VariableTest>): Condition {
  return {
    negated: false,
    kind: { $case: "variable", value: { variable, permanent: false, ...fields } },
  };
}

/** The variable is as it was read. `revision` is undefined if it did not exist. */
export function hasRevision(variable: VariableRef, revision: number | undefined): Condition {
  return revision === undefined ? not(isSet(variable)) : isSet(variable, { revision });
}

export function hasTaskIn(...states: TaskState[]): Condition {
  return { negated: false, kind: { $case: "anyTask", value: { states } } };
}

export function not(condition: Condition): Condition {
  return { ...condition, negated: !condition.negated };
}

// Changes

export function when(conditions: Condition[], ...changes: Change[]): Change {
  return { kind: { $case: "branch", value: { conditions, changes, exits: false } } };
}

/** Like `when`, but then skips the changes that follow it. */
export function stopWhen(conditions: Condition[], ...changes: Change[]): Change {
  return { kind: { $case: "branch", value: { conditions, changes, exits: true } } };
}

export function edit(task: TaskRef, fields: Partial<EditChange>): Change {
  const value = { task, placement: undefined, parentage: undefined, detaches: false, ...fields };
  return { kind: { $case: "edit", value } };
}

export function deleteTask(task: TaskRef, cascades = false): Change {
  return { kind: { $case: "delete", value: { task, cascades } } };
}

/** Without a value, deletes the variable. */
export function write(
  variable: VariableRef,
  value?: SetChange["value"],
  { ttlMs, keepsTtl = false }: Partial<SetChange> = {},
): Change {
  return {
    kind: { $case: "set", value: { variable, value, keepsTtl, ttlMs: ttlMs && cappedMs(ttlMs) } },
  };
}

/** An undefined value deletes the variable. */
export function writeJson(variable: VariableRef, value: unknown): Change {
  return write(
    variable,
    value === undefined ? undefined : { $case: "text", value: JSON.stringify(value) },
  );
}

/** @param amount 0 means 1, and is shorter on the wire */
export function increment({ queue, key }: VariableRef, ttlMs?: number, amount = 0): Change {
  return {
    kind: { $case: "increment", value: { queue, key, amount, ttlMs: ttlMs && cappedMs(ttlMs) } },
  };
}

/** @param subject the task that supplies the values of `FROM_MESH`, other than the number */
export function publish(queue: string, events: readonly JobEvent[], subject?: TaskRef): Change {
  const text = JSON.stringify(events);
  // A match inside a job's own text only requests a value that is not used.
  const withResult = subject !== undefined && text.includes(`":${FROM_MESH.result}`);
  const withNumber = text.includes(`":${FROM_MESH.number}`);
  const value = { queue, text, subject, withResult, withNumber };
  return { kind: { $case: "publish", value } };
}

export function report(tag: number, task?: TaskRef, variable?: VariableRef): Change {
  return { kind: { $case: "report", value: { tag, task, variable } } };
}

// Placements

export function atEnd(isFront: boolean | undefined): Placement {
  return { kind: { $case: "front", value: isFront === true } };
}

/** BullMQ orders the jobs that it puts back at the front of one priority by their IDs. */
export function pushedBack(jobId: string, priority: number): Placement {
  return priority > 0 ? { kind: { $case: "sortKey", value: jobId } } : atEnd(true);
}

export function atTime(runAtMs: number): Placement {
  return { kind: { $case: "runAtMs", value: runAtMs } };
}

export function parked(fields: Partial<Park>): Placement {
  const value = { held: true, forChildren: false, delayMs: 0, front: false, notice: "" };
  return { kind: { $case: "park", value: { ...value, ...fields } } };
}

export function awaitingChildren(delayMs = 0, held = true): Placement {
  return parked({ held, forChildren: true, delayMs, front: true });
}

export const RELEASED: Placement = { kind: { $case: "release", value: true } };
