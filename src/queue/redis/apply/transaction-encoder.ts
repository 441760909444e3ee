// Encodes the conditions and changes of transactions as transaction-commands.lua reads them. Absent values are false.
import { TRANSACTION_LIMITS as LIMITS } from "../../../contract/input/transaction-limits.js";
import type { Finish, LoggedTransaction, TransactCommand } from "../../../gen/mesh/v1/command.js";
import type { TaskRange } from "../../../gen/mesh/v1/query.js";
import { type TaskDefinition, TaskState } from "../../../gen/mesh/v1/task.js";
import type {
  Change,
  Condition,
  EditChange,
  Finished,
  Parentage,
  Placement,
  SetChange,
  SubmitChange,
  TaskRef,
  VariableRef,
} from "../../../gen/mesh/v1/transaction.js";
import { IDEMPOTENCY_WINDOW_MS } from "../../state/definition-rules.js";
import { isById } from "../../task/define-transaction.js";
import { NEVER_EXPIRES_MS, variableKey } from "../keys.js";
import type { PackedWriter } from "../records/message-pack.js";
import {
  ANY_TASK_TEST,
  BRANCH_CHANGE,
  CANCEL_CHANGE,
  CHANGE_KIND,
  DELETE_CHANGE,
  EACH_CHANGE,
  EDIT_CHANGE,
  INCREMENT_CHANGE,
  PARENT_REF,
  PARK_PLACEMENT,
  PLACEMENT,
  PLACEMENT_KIND,
  PUBLISH_CHANGE,
  REPORT_CHANGE,
  SET_CHANGE,
  SUBMIT_CHANGE,
  SUBMIT_ITEM,
  TASK_REF,
  TASK_TEST,
  TEST_KIND,
  TRANSACTION,
  TRIM_CHANGE,
  VARIABLE_KIND,
  VARIABLE_REF,
  VARIABLE_TEST,
} from "../records/layouts.js";

/** Sorts after every digit and every character of a task ID. */
export const LAST = "~";
/** Sorts after every digit, and before the name of a list. */
const END_OF_LIST = ":";
const MAX_TIME_MS = 99_999_999_999_999;

type Range = Pick<TaskRange, "state" | "minRank" | "maxRank" | "beforeMs" | "list">;

/** The parts that transactions share with other commands. */
export interface SharedEncoders {
  /** Writes the values of a new task, with the next sequence of the entry. */
  readonly submitItem: (task: TaskDefinition, externalId: string | undefined) => void;
  /** Writes a definition with the new values, whether it has data, and the position of large data. */
  readonly editSource: (edit: Pick<EditChange, "data" | "priority">) => void;
  /** Writes a Finish or Release command of one item. */
  readonly ending: (ending: NonNullable<LoggedTransaction["ending"]>) => void;
}

/** Task states as the scripts match them: one digit each. */
export function stateDigits(states: readonly TaskState[]): string {
  return states.join("");
}

/** The first sort key of a range and the first one after it. See listing.lua. */
export function boundsOf({ state, minRank, maxRank, beforeMs, list }: Range): [string, string] {
  const start = stateDigits([state]) + (list ? `:${list}:` : "");
  const rankKey = (rank: number): string =>
    `${start}1${String(Math.min(rank, LIMITS.rank)).padStart(7, "0")}`;
  if (state === TaskState.PENDING && (minRank > 0 || maxRank !== undefined))
    return [rankKey(minRank), rankKey(maxRank ?? LIMITS.rank) + LAST];
  if (state === TaskState.PENDING || beforeMs === undefined)
    return [start, start + (list === undefined ? LAST : END_OF_LIST)];
  return [start, start + String(Math.min(Math.max(0, beforeMs), MAX_TIME_MS)).padStart(14, "0")];
}

/** See task-refs.lua. */
export function writeTaskRef(
  w: PackedWriter,
  ref: TaskRef | undefined,
  defaultQueue: string,
): void {
  if (ref === undefined) {
    w.boolean(false);
    return;
  }
  const { queue, states, id, uniqueKey, link, numbered } = ref;
  w.array(TASK_REF.LENGTH)
    .text(queue || defaultQueue)
    .text(stateDigits(states))
    .text(id)
    .text(uniqueKey)
    .text(link)
    .boolean(numbered);
}

export class TransactionEncoder {
  readonly #w: PackedWriter;
  readonly #shared: SharedEncoders;
  readonly #atMs: number;
  #queue = "";

  constructor(w: PackedWriter, shared: SharedEncoders, atMs: number) {
    this.#w = w;
    this.#shared = shared;
    this.#atMs = atMs;
  }

  /** Writes the values that follow the command's kind. */
  write({ session, sequence, settledThrough, callIds, transactions }: TransactCommand): void {
    const w = this.#w;
    w.text(session).number(sequence).number(settledThrough).optional(callIds);
    w.array(transactions.length);
    for (const { queue, conditions, ending, changes, predictedNumber, lookAhead } of transactions) {
      this.#queue = queue;
      w.array(TRANSACTION.LENGTH).text(queue);
      this.#conditions(conditions);
      w.texts([...this.#countersOf(changes, new Set())]);
      if (ending === undefined) w.boolean(false);
      else this.#shared.ending(ending);
      this.#changes(changes);
      w.optional(predictedNumber).optional(lookAhead);
    }
  }

  #countersOf(changes: readonly Change[], keys: Set<string>): Set<string> {
    for (const { kind } of changes) {
      if (kind?.$case === "increment") keys.add(this.#counterKey(kind.value));
      else if (kind?.$case === "branch") this.#countersOf(kind.value.changes, keys);
    }
    return keys;
  }

  #counterKey({ queue, key }: Pick<VariableRef, "queue" | "key">): string {
    return variableKey(queue || this.#queue, "", key);
  }

  #conditions(conditions: readonly Condition[]): void {
    const w = this.#w.array(conditions.length);
    for (const { negated, kind } of conditions) {
      switch (kind?.$case) {
        case "task":
          w.array(TASK_TEST.LENGTH).number(TEST_KIND.TASK).boolean(negated);
          this.#task(kind.value.task);
          w.optional(kind.value.revision).boolean(kind.value.blocked);
          this.#task(kind.value.otherParentThan).boolean(kind.value.started === true);
          w.optional(kind.value.maxStamp).boolean(kind.value.ranked === true);
          w.boolean(kind.value.related === true);
          break;
        case "variable":
          w.array(VARIABLE_TEST.LENGTH).number(TEST_KIND.VARIABLE).boolean(negated);
          this.#variable(kind.value.variable);
          w.optional(kind.value.revision);
          w.optional(kind.value.atLeast).boolean(kind.value.permanent);
          w.optional(kind.value.linksTo).optional(kind.value.prefixCount);
          break;
        case "anyTask":
          w.array(ANY_TASK_TEST.LENGTH)
            .number(TEST_KIND.ANY_TASK)
            .boolean(negated)
            .text(stateDigits(kind.value.states));
          break;
        case undefined:
          throw new Error("cannot encode a condition without a kind");
      }
    }
  }

  #changes(changes: readonly Change[]): void {
    const w = this.#w.array(changes.length);
    for (const { kind } of changes) {
      switch (kind?.$case) {
        case "branch":
          w.array(BRANCH_CHANGE.LENGTH).number(CHANGE_KIND.BRANCH);
          this.#conditions(kind.value.conditions);
          this.#changes(kind.value.changes);
          w.boolean(kind.value.exits);
          break;
        case "each": {
          const { reversed, total = 0, limit, cursor, type, list = "" } = kind.value;
          const [from, to] = boundsOf({ ...kind.value, list });
          w.array(EACH_CHANGE.LENGTH).number(CHANGE_KIND.EACH).text(from).text(to);
          w.boolean(reversed)
            .number(total - 1)
            .number(limit)
            .string(cursor)
            .text(type);
          this.#changes(kind.value.changes);
          break;
        }
        case "submit":
          this.#submit(kind.value);
          break;
        case "edit":
          this.#edit(kind.value);
          break;
        case "cancel":
          w.array(CANCEL_CHANGE.LENGTH).number(CHANGE_KIND.CANCEL);
          this.#task(kind.value);
          break;
        case "delete":
          w.array(DELETE_CHANGE.LENGTH).number(CHANGE_KIND.DELETE);
          this.#task(kind.value.task).boolean(kind.value.cascades);
          break;
        case "trim":
          w.array(TRIM_CHANGE.LENGTH)
            .number(CHANGE_KIND.TRIM)
            .text(stateDigits([kind.value.state]));
          w.optional(kind.value.keep);
          w.optional(kind.value.ageMs).number(kind.value.limit);
          break;
        case "set":
          this.#set(kind.value);
          break;
        case "increment":
          w.array(INCREMENT_CHANGE.LENGTH)
            .number(CHANGE_KIND.INCREMENT)
            .text(this.#counterKey(kind.value));
          w.number(kind.value.amount || 1).number(this.#expiryOf(kind.value.ttlMs));
          break;
        case "publish":
          w.array(PUBLISH_CHANGE.LENGTH)
            .number(CHANGE_KIND.PUBLISH)
            .text(kind.value.queue || this.#queue)
            .text(kind.value.text);
          this.#task(kind.value.subject)
            .boolean(kind.value.withResult)
            .boolean(kind.value.withNumber);
          break;
        case "report":
          w.array(REPORT_CHANGE.LENGTH).number(CHANGE_KIND.REPORT).number(kind.value.tag);
          this.#task(kind.value.task);
          this.#variable(kind.value.variable);
          break;
        case undefined:
          throw new Error("cannot encode a change without a kind");
      }
    }
  }

  #submit(submit: SubmitChange): void {
    const { task, numbered, externalId, rank, placement, parentage, list, stamp } = submit;
    if (task?.$case !== "definition") throw new Error("cannot encode a task without a definition");
    this.#w.array(SUBMIT_CHANGE.LENGTH).number(CHANGE_KIND.SUBMIT).array(SUBMIT_ITEM.LENGTH);
    this.#shared.submitItem(task.value, numbered ? undefined : externalId);
    this.#w.number(this.#atMs + IDEMPOTENCY_WINDOW_MS).boolean(numbered);
    this.#w.optional(externalId).number(rank);
    this.#placement(placement);
    this.#parentage(parentage);
    this.#w.optional(list).optional(stamp);
  }

  #edit(edit: EditChange): void {
    this.#w.array(EDIT_CHANGE.LENGTH).number(CHANGE_KIND.EDIT);
    this.#task(edit.task);
    this.#shared.editSource(edit);
    this.#w.optional(edit.priority);
    this.#w.optional(edit.externalId);
    this.#w.optional(edit.rank);
    this.#placement(edit.placement);
    this.#parentage(edit.parentage);
    this.#w.boolean(edit.detaches);
  }

  #set({ variable, value, ttlMs, keepsTtl }: SetChange): void {
    const isLink = value?.$case === "link";
    const isUnbound =
      value?.$case === "text" && variable?.owner !== undefined && !isById(variable.owner);
    this.#w.array(SET_CHANGE.LENGTH).number(CHANGE_KIND.SET);
    this.#variable(variable);
    this.#w.optional(value === undefined || isLink ? undefined : String(value.value));
    this.#w.optional(isLink ? VARIABLE_KIND.LINK : isUnbound ? VARIABLE_KIND.UNBOUND : undefined);
    this.#task(isLink ? value.value : undefined)
      .number(this.#expiryOf(ttlMs))
      .boolean(keepsTtl);
  }

  #placement(placement: Placement | undefined): void {
    const w = this.#w;
    const kind = placement?.kind;
    if (kind === undefined) w.boolean(false);
    else if (kind.$case === "runAtMs")
      w.array(PLACEMENT.LENGTH).number(PLACEMENT_KIND.AT_TIME).number(kind.value);
    else if (kind.$case === "sortKey")
      w.array(PLACEMENT.LENGTH).number(PLACEMENT_KIND.AT_END).text(kind.value);
    else if (kind.$case === "finished") this.#finished(kind.value);
    else if (kind.$case !== "park")
      w.array(PLACEMENT.LENGTH)
        .number(kind.$case === "front" ? PLACEMENT_KIND.AT_END : PLACEMENT_KIND.RELEASE)
        .boolean(kind.value);
    else {
      const { forChildren, held, delayMs, front, notice } = kind.value;
      w.array(PARK_PLACEMENT.LENGTH)
        .number(PLACEMENT_KIND.PARK)
        .boolean(forChildren)
        .boolean(held)
        .number(delayMs)
        .boolean(front)
        .text(notice);
    }
  }

  /** The placement's value is a Finish command of one item. */
  #finished({ atMs, outcome }: Finished): void {
    if (outcome === undefined) throw new Error("cannot encode an outcome without a kind");
    const error = { name: "Error", message: outcome.value, stack: "" };
    const value: Finish = {
      taskId: "",
      fence: 0,
      startedAtMs: 0,
      finishedAtMs: Math.min(atMs, this.#atMs),
      outcome:
        outcome.$case === "dead" ? { $case: "dead", value: { error, timedOut: false } } : outcome,
    };
    this.#w.array(PLACEMENT.LENGTH).number(PLACEMENT_KIND.FINISH);
    this.#shared.ending({ $case: "finish", value });
  }

  #parentage(parentage: Parentage | undefined): void {
    if (parentage === undefined) {
      this.#w.boolean(false);
      return;
    }
    this.#w.array(PARENT_REF.LENGTH);
    this.#task(parentage.parent)
      .text(parentage.resultKey)
      .text(parentage.errorKey)
      .number(parentage.onFailure);
  }

  #variable(ref: VariableRef | undefined): void {
    if (ref === undefined) {
      this.#w.boolean(false);
      return;
    }
    this.#w.array(VARIABLE_REF.LENGTH).text(ref.queue || this.#queue);
    this.#task(ref.owner).text(ref.key);
  }

  #task(ref: TaskRef | undefined): PackedWriter {
    writeTaskRef(this.#w, ref, this.#queue);
    return this.#w;
  }

  #expiryOf(ttlMs: number | undefined): number {
    return ttlMs === undefined ? NEVER_EXPIRES_MS : this.#atMs + ttlMs;
  }
}
