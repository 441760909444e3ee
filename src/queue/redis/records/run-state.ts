// Decodes a task's run state, which the scripts store as one packed string. state-layout.ts declares its fields.
import {
  type AttemptRecord,
  type ChildCounts,
  TaskDefinition,
  TaskError,
  type TaskState,
  TaskStatus,
  type TaskSuspension,
  OnDependencyFailure,
} from "../../../gen/mesh/v1/task.js";
import { deadlineAtMs, uniqueKeyOf } from "../../state/definition-rules.js";
import type { KeyRelease } from "../../task/backlog-query.js";
import { laneName, parseLaneName } from "../keys.js";
import { expanded, isAbbreviated } from "./abbreviation.js";
import {
  asArray,
  asNumber,
  asText,
  readPacked,
  readPackedSequence,
  type Packed,
  PackedWriter,
} from "./message-pack.js";
import { FIELD, StateReader, storedOutcome, storedStatus } from "./state-layout.js";
import {
  ALERT,
  ATTEMPT,
  CHILD_PLACEMENT,
  DATA_AGE,
  DEAD_HEAD,
  DEBOUNCE,
  FAMILY,
  KEY_HOLD,
  LISTING,
  OMISSION,
  OPTION,
  PARENTAGE,
  RELATIVES,
  RETENTION,
  ROLLBACK,
  ROLLBACK_PHASE,
  SUM,
  SUSPENSION,
  TREE,
} from "./layouts.js";
import { STOPPED_ERROR } from "../../../contract/workflow/journal.js";
import { convertWaits, OLD_STOP_ERRORS } from "../../old-formats/worker-names.js";

/**
 * Marks a result stored in a separate key, or an error stack stored in the history. No real text has this
 * value.
 */
export const STORED_SEPARATELY = "\u0001";
/** Marks an attempt's stack as equal to that of the next attempt that has one. */
export const SAME_AS_NEXT = "\u0001";

export interface RunState {
  readonly status: TaskStatus;
  readonly queue: string;
  readonly priority: number;
  readonly sequence: number;
  readonly attempts: number;
  /** Worker losses that this task may have caused. */
  readonly losses: number;
  /** How often its worker stayed alive but let the lease expire. */
  readonly lapses: number;
  readonly runAtMs: number;
  /** 0 if the task has never started. */
  readonly startedAtMs: number;
  /** 0 if the task has no finish time. */
  readonly finishedAtMs: number;
  readonly workerId: string;
  readonly fence: number;
  /** The TaskDefinition as it is stored. `definitionOf` decodes it. */
  readonly definition: Buffer;
  /** JSON text, or "elsewhere" if it is stored in a separate key. */
  readonly result:
    { readonly kind: "none" | "elsewhere" } | { readonly kind: "inline"; text: string };
  /** Why the task has not completed, with the stack of the last failed attempt. */
  readonly error: TaskError | undefined;
  /** Ended attempts, oldest first, excluding a completed one. */
  readonly history: readonly AttemptRecord[];
  /** Index of the last entry that changed this state. */
  readonly changedIndex: number;
  readonly options: TaskOptions;
  /** What a suspended task waits for, excluding internal events. */
  readonly suspension?: TaskSuspension | undefined;
  readonly listing?: Listing | undefined;
}

/** What a transaction has added to a listed task. */
export interface Listing {
  readonly externalId: string;
  readonly rank: number;
  readonly state: TaskState;
  /** Digits; empty unless the task is pending or running. */
  readonly place: string;
  readonly blockers: number;
  /** Whether it blocks its parent. */
  readonly blocks: boolean;
  /** See `FoundTask.rerunAfter`. */
  readonly rerunAfter?: number | undefined;
}

/**
 * Decodes a stored state.
 * @throws if it is malformed
 */
export function decodeRunState(bytes: Buffer): RunState {
  const reader = new StateReader(bytes);
  const sequence = Number(reader.text(FIELD.SEQUENCE));
  const { queue, priority } = parseLaneName(reader.text(FIELD.LANE));
  const workerId = reader.text(FIELD.WORKER);
  const definition = reader.bytes(FIELD.DEFINITION);
  const error = reader.bytes(FIELD.ERROR);
  const result = resultOf(reader.text(FIELD.RESULT));
  const history = historyOf(reader.bytes(FIELD.HISTORY));
  const changedIndex = reader.number(FIELD.CHANGED);
  const options = decodeOptions(reader.bytes(FIELD.OPTIONS));
  const runAtMs = reader.number(FIELD.RUN_AT);
  const trailer = reader.trailer();
  const [suspension = false, listing] = trailer === undefined ? [] : readPackedSequence(trailer);
  return {
    status: storedStatus(reader.number(FIELD.STATUS)),
    attempts: reader.number(FIELD.ATTEMPTS),
    losses: reader.number(FIELD.LOSSES),
    lapses: reader.number(FIELD.LAPSES),
    runAtMs,
    startedAtMs: reader.number(FIELD.STARTED_AT),
    finishedAtMs: reader.number(FIELD.FINISHED_AT),
    fence: reader.number(FIELD.FENCE),
    sequence,
    queue,
    priority,
    workerId,
    definition,
    error: errorOf(error, history, options),
    result,
    history,
    changedIndex,
    options,
    suspension: suspension === false ? undefined : suspensionOf(suspension, runAtMs),
    listing: listing === undefined ? undefined : listingOf(listing),
  };
}

/** Decodes a state's definition. Its data is empty if that is stored in a separate key. */
export function definitionOf(state: RunState): TaskDefinition {
  const stored = TaskDefinition.decode(state.definition);
  return isAbbreviated(stored)
    ? expanded(stored, state.queue, state.listing?.externalId ?? "")
    : stored;
}

/** Whether a task is dead because its workflow cannot safely continue or roll back. */
export function isStopped(
  status: TaskStatus,
  errorName: string | undefined,
  { rollback }: TaskOptions,
): boolean {
  if (status !== TaskStatus.DEAD) return false;
  if (rollback !== undefined) return rollback.isActive;
  return errorName === STOPPED_ERROR || OLD_STOP_ERRORS.includes(errorName ?? "");
}

export function hasFailed({ status }: RunState): boolean {
  return status === TaskStatus.DEAD || status === TaskStatus.CANCELLED;
}

export function hasStopped({ status, error, options }: RunState): boolean {
  return isStopped(status, error?.name, options);
}

/** Undefined unless the task is dead and holds its ordered key. */
export function keyReleaseOf({ options }: RunState): KeyRelease | undefined {
  if (options.holdsKey !== true) return undefined;
  return options.holder === undefined ? "delete" : "cancel";
}

export function listingOf(stored: Packed): Listing {
  const fields = asArray(stored);
  const parentage = fields[LISTING.PARENTAGE];
  const rerunAfter = fields[LISTING.RERUN_AFTER];
  return {
    externalId: asText(fields[LISTING.EXTERNAL_ID]),
    rank: asNumber(fields[LISTING.RANK]),
    state: Number(asText(fields[LISTING.SORT_KEY]).charAt(0)),
    place: asText(fields[LISTING.PLACE]),
    blockers: asNumber(fields[LISTING.BLOCKERS]),
    blocks: parentage !== 0 && asArray(parentage)[PARENTAGE.IS_BLOCKING] === true,
    rerunAfter: rerunAfter === undefined ? undefined : asNumber(rerunAfter),
  };
}

function suspensionOf(stored: Packed, runAtMs: number): TaskSuspension {
  const fields = asArray(stored);
  const children = fields[SUSPENSION.FOR_CHILDREN];
  const names = (field: number): string[] => asArray(fields[field]).map(asText);
  const waits = { sleeps: names(SUSPENSION.FOR_SLEEPS), events: names(SUSPENSION.FOR_EVENTS) };
  return {
    ...(fields[SUSPENSION.FOR_RETRIES] === undefined
      ? convertWaits(waits)
      : { ...waits, retries: names(SUSPENSION.FOR_RETRIES) }),
    children: children !== 0,
    descendants: children === RELATIVES.ALL_DESCENDANTS || undefined,
    wakeAtMs: fields[SUSPENSION.IS_TIMED] === 1 ? runAtMs : undefined,
  };
}

function resultOf(stored: string): RunState["result"] {
  if (stored === "") return { kind: "none" };
  return stored === STORED_SEPARATELY ? { kind: "elsewhere" } : { kind: "inline", text: stored };
}

function errorOf(
  stored: Buffer,
  history: readonly AttemptRecord[],
  { rollback }: TaskOptions,
): TaskError | undefined {
  if (stored.length === 0) return undefined;
  const error = TaskError.decode(stored);
  if (error.stack !== STORED_SEPARATELY) return error;
  // A finished rollback has restored the error from before it.
  const maxFence = rollback?.isActive === false ? rollback.fence : Infinity;
  const failed = history.findLast(({ stack, fence }) => stack !== "" && fence < maxFence);
  return { ...error, stack: failed?.stack ?? "" };
}

export function historyOf(stored: Buffer): AttemptRecord[] {
  if (stored.length === 0) return [];
  const history = asArray(readPacked(stored)).map(attemptOf);
  let nextStack = "";
  for (const attempt of history.toReversed()) {
    if (attempt.stack === SAME_AS_NEXT) attempt.stack = nextStack;
    else if (attempt.stack !== "") nextStack = attempt.stack;
  }
  return history;
}

function attemptOf(packed: Packed): AttemptRecord {
  const fields = asArray(packed);
  return {
    attempt: asNumber(fields[ATTEMPT.NUMBER]),
    workerId: asText(fields[ATTEMPT.WORKER]),
    fence: asNumber(fields[ATTEMPT.FENCE]),
    startedAtMs: asNumber(fields[ATTEMPT.STARTED_AT]),
    finishedAtMs: asNumber(fields[ATTEMPT.FINISHED_AT]),
    outcome: storedOutcome(asNumber(fields[ATTEMPT.OUTCOME])),
    error: asText(fields[ATTEMPT.MESSAGE]),
    // Attempts that were stored before the field existed have none.
    endedIndex: asNumber(fields[ATTEMPT.ENDED_INDEX] ?? 0),
    stack: fields[ATTEMPT.STACK] === undefined ? "" : asText(fields[ATTEMPT.STACK]),
  };
}

// The optional parts of a run state, such as a deadline, a unique key and dependencies.

export interface TaskOptions {
  /** Milliseconds since the epoch. 0 if there is no deadline or a retry removed it. */
  readonly deadlineAtMs: number;
  /** Unfinished dependencies. Above MAX_EXACT_WAITS, it may also contain finished ones. */
  readonly waitsFor: readonly string[];
  /** Whether other tasks wait for this one. If it has finished, they have not all been updated yet. */
  readonly isAwaited?: boolean;
  /** Whether its debounce key has had a newer task. Never set for a task that predates the rule DATA_AGE. */
  readonly isOutdated?: boolean;
  /** Undefined if the task has no children. */
  readonly children?: ChildCounts | undefined;
  /**
   * Undefined if the task has no children, or if the counts do not cover all descendants. See descendants.lua.
   */
  readonly descendants?: ChildCounts | undefined;
  /** Why the task could not adopt the task that holds a child's unique key, if that has happened. */
  readonly omission?: "out-of-scope" | "too-many" | undefined;
  /** The task whose cascading cancellation reached this one. It may be this task itself. */
  readonly closedBy?: string | undefined;
  /** Whether the task was unfinished at that cancellation, and `closedBy` is an ancestor. */
  readonly isCancelledByAncestor?: boolean;
  /** The parent that counts this task as a child. */
  readonly parent?: string | undefined;
  /** The other tasks that count this task as a child. */
  readonly adopters?: readonly string[];
  /** Whether the task blocks its ordered key while it waits for children. */
  readonly keepsKey?: boolean;
  /** Whether the task runs in its parent's place in an ordered key while the parent waits. */
  readonly sharesTurn?: boolean;
  readonly rollback?: Rollback | undefined;
  /** A step has an undo, and no rollback has started. */
  readonly hasUndos?: true | undefined;
  /** The task is dead, and blocks its ordered key. */
  readonly holdsKey?: boolean;
  /** It has failed or was retried, and its bound children have yet to follow. */
  readonly isUnswept?: boolean;
  /** The kind of relative that can keep the task from being removed. See `is_needed` in options.lua. */
  readonly holder?: "unfinished" | "parent" | "failed-dependent" | undefined;
}

/** A rollback that has started. See `TaskRollback`. */
export interface Rollback {
  /** It stays active if the task dies during it. */
  readonly isActive: boolean;
  readonly status: TaskStatus;
  readonly fence: number;
}

/** Above this many dependencies, `waitsFor` may include finished ones. */
export const MAX_EXACT_WAITS = 100;

const OMISSIONS: Readonly<Record<number, TaskOptions["omission"]>> = {
  [OMISSION.OUT_OF_SCOPE]: "out-of-scope",
  [OMISSION.TOO_MANY]: "too-many",
};

const NO_OPTIONS: TaskOptions = { deadlineAtMs: 0, waitsFor: [] };
const EMPTY_BYTES = new Uint8Array(0);

/** Encodes the options of a new task. Empty if it uses none. */
export function encodeOptions(task: TaskDefinition): Uint8Array {
  const { deadlineMs, uniqueKey, after, onDependencyFailure } = task;
  const parent = task.joinsParent === true ? task.parent : "";
  const holdsDependencies = task.holdsDependencies === true;
  const hasFamily = holdsDependencies || parent !== "";
  const hasRetention = task.retention !== undefined || task.queueRetention !== undefined;
  let last = hasFamily ? OPTION.FAMILY : OPTION.WAITS;
  if (task.debounce !== undefined) last = OPTION.DEBOUNCE;
  if (hasRetention) last = OPTION.RETENTION;
  if (task.alert !== undefined) last = OPTION.ALERT;
  if (deadlineMs === 0 && uniqueKey === "" && after.length === 0 && last === OPTION.WAITS)
    return EMPTY_BYTES;
  const cancelsOnFailure = onDependencyFailure === OnDependencyFailure.RUN ? 0 : 1;
  const writer = new PackedWriter(256 + after.length * 32)
    .array(last + 1)
    .number(deadlineAtMs(task))
    .text(uniqueKeyOf(task))
    .number(cancelsOnFailure)
    .number(0)
    .texts(after);
  if (hasFamily) writeFamily(writer, task, parent);
  else if (last > OPTION.FAMILY) writer.number(0);
  if (last >= OPTION.DEBOUNCE) writeDebounce(writer, task);
  if (hasRetention) writeRetention(writer, task);
  else if (last > OPTION.RETENTION) writer.boolean(false);
  if (task.alert !== undefined) writeAlert(writer.boolean(false), task.alert);
  return writer.finish();
}

function writeAlert(writer: PackedWriter, alert: TaskDefinition): void {
  writer
    .array(ALERT.LENGTH)
    .text(laneName(alert.queue, alert.priority))
    .message(TaskDefinition, alert)
    .string(encodeOptions(alert));
}

function writeDebounce(
  writer: PackedWriter,
  { debounce, queue, type, createdAtMs }: TaskDefinition,
): void {
  if (debounce === undefined) writer.boolean(false);
  else {
    const { key, maxDelayMs } = debounce;
    writer
      .array(DEBOUNCE.LATEST_RUN_AT + 1)
      .text(`${queue}\u0001${type}\u0001${key}`)
      .number(maxDelayMs === undefined ? 0 : createdAtMs + maxDelayMs);
  }
}

function writeRetention(
  writer: PackedWriter,
  { retention, queueRetention, countedByQueue }: TaskDefinition,
): void {
  writer
    .array(RETENTION.LENGTH)
    .number(retention?.completedMs ?? queueRetention?.completedMs ?? -1)
    .number(retention?.deadMs ?? queueRetention?.deadMs ?? -1)
    .number(Number(countedByQueue === true));
}

function writeFamily(writer: PackedWriter, task: TaskDefinition, parent: string): void {
  const {
    holdsDependencies,
    keepsResults,
    placement,
    adoptsDuplicate,
    adoptsWithin,
    joinsAncestors,
  } = task;
  const hasPlacement =
    placement !== undefined || adoptsDuplicate === true || joinsAncestors === true;
  writer.array(FAMILY.PLACEMENT + Number(hasPlacement));
  writer
    .number(0)
    .number(Number(holdsDependencies === true))
    .text(parent)
    .text("");
  for (let slot = FAMILY.HELD_BY_PARENT; slot < FAMILY.PLACEMENT; slot += 1) {
    writer.number(Number(slot === FAMILY.IS_KEEPING && keepsResults === true));
  }
  if (!hasPlacement) return;
  writer
    .array(adoptsWithin === undefined ? CHILD_PLACEMENT.SCOPE : CHILD_PLACEMENT.LENGTH)
    .boolean(placement?.late === true)
    .boolean(placement?.ordered === true)
    .boolean(placement?.parentOrdered === true)
    .boolean(adoptsDuplicate === true)
    .boolean(joinsAncestors === true)
    .boolean(task.onParentFailure !== undefined);
  if (adoptsWithin !== undefined) writer.texts(adoptsWithin.queues);
}

/** @throws MalformedPacked */
export function decodeOptions(bytes: Buffer): TaskOptions {
  if (bytes.length === 0) return NO_OPTIONS;
  const fields = asArray(readPacked(bytes));
  const family = (fields[OPTION.FAMILY] ?? 0) === 0 ? [] : asArray(fields[OPTION.FAMILY]);
  const debounce = fields[OPTION.DEBOUNCE];
  const closedBy = family[FAMILY.CANCELLED_BY] ?? 0;
  const isCountedByParent = family.length > 0 && asText(family[FAMILY.PARENT_SEQUENCE]) !== "";
  return {
    deadlineAtMs: asNumber(fields[OPTION.DEADLINE]),
    waitsFor: asArray(fields[OPTION.WAITS]).map(asText),
    isAwaited: fields[OPTION.AWAITED] === 1,
    isOutdated: Array.isArray(debounce) && debounce[DEBOUNCE.DATA_AGE] === DATA_AGE.OUTDATED,
    children: childCountsOf(family),
    descendants: descendantCountsOf(family),
    omission: OMISSIONS[asNumber(asArray(family[FAMILY.TREE] ?? [])[TREE.OMISSION] ?? 0)],
    closedBy: closedBy === 0 ? undefined : asText(closedBy),
    isCancelledByAncestor: family[FAMILY.BY_ANCESTOR] === 1,
    parent: isCountedByParent ? asText(family[FAMILY.PARENT]) : undefined,
    adopters: asArray(family[FAMILY.ADOPTERS] ?? []).map(asText),
    keepsKey: family[FAMILY.KEY_HOLD] === KEY_HOLD.KEEPS,
    sharesTurn: family[FAMILY.INHERITS_POSITION] === 1,
    rollback: rollbackOf(fields[OPTION.ROLLBACK]),
    hasUndos: isDeclared(fields[OPTION.ROLLBACK]) || undefined,
    holder: holderOf(family),
    holdsKey: (fields[OPTION.DEAD_HEAD] ?? DEAD_HEAD.RELEASED) !== DEAD_HEAD.RELEASED,
    isUnswept: asNumber(fields[OPTION.SWEEP] || 0) > 0,
  };
}

function holderOf(family: readonly Packed[]): TaskOptions["holder"] {
  if (family.length === 0) return undefined;
  const { total = 0, completed = 0, dead = 0, cancelled = 0 } = childCountsOf(family) ?? {};
  const hasOpenChildren = total > completed + dead + cancelled;
  if (family[FAMILY.UNFINISHED_DEPENDENTS] !== 0 || hasOpenChildren) return "unfinished";
  if (family[FAMILY.HELD_BY_PARENT] === 1) return "parent";
  return family[FAMILY.UNCOMPLETED_DEPENDENTS] === 0 ? undefined : "failed-dependent";
}

function isDeclared(rollback: Packed = false): boolean {
  return rollback !== false && asArray(rollback)[ROLLBACK.PHASE] === ROLLBACK_PHASE.DECLARED;
}

function rollbackOf(stored: Packed = false): Rollback | undefined {
  if (stored === false || isDeclared(stored)) return undefined;
  const fields = asArray(stored);
  return {
    isActive: fields[ROLLBACK.PHASE] === ROLLBACK_PHASE.ACTIVE,
    status: storedStatus(asNumber(fields[ROLLBACK.STATUS])),
    fence: asNumber(fields[ROLLBACK.INDEX]),
  };
}

function childCountsOf(family: readonly Packed[]): ChildCounts | undefined {
  const [total = 0, completed = 0, dead = 0, cancelled = 0] = family
    .slice(FAMILY.CHILD_TOTAL, FAMILY.CHILD_TOTAL + SUM.LENGTH)
    .map(asNumber);
  return total === 0 ? undefined : { total, completed, dead, cancelled };
}

function descendantCountsOf(family: readonly Packed[]): ChildCounts | undefined {
  const tree = asArray(family[FAMILY.TREE] ?? []);
  if ((tree[TREE.BRANCHES] ?? 0) === 0 || tree[TREE.BRANCHES] !== family[FAMILY.CHILD_TOTAL])
    return undefined;
  const sums = [tree[TREE.OWNED], tree[TREE.SHARED]].map((sum) => (sum === 0 ? [] : asArray(sum)));
  const count = (position: number): number =>
    sums.reduce((total, sum) => total + asNumber(sum[position] ?? 0), 0);
  return {
    total: count(SUM.TOTAL),
    completed: count(SUM.COMPLETED),
    dead: count(SUM.DEAD),
    cancelled: count(SUM.CANCELLED),
  };
}
