// Encodes the conditions and changes of transactions as transaction-commands.lua reads them. Absent values are false.
import type { LoggedTransaction, TransactCommand } from "../../../gen/mesh/v1/command.js";
import type { TaskDefinition, TaskState } from "../../../gen/mesh/v1/task.js";
import type {
  Change,
  Condition,
  EditChange,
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
import { VARIABLE_KIND } from "../variable-reader.js";

const TEST = { task: 1, variable: 2, anyTask: 3 };
const PLACEMENT = { front: 1, runAtMs: 2, park: 3, release: 4 };
const CHANGE = {
  branch: 1,
  submit: 2,
  edit: 3,
  cancel: 4,
  delete: 5,
  trim: 6,
  set: 7,
  increment: 8,
  publish: 9,
  report: 10,
};

/** The parts that transactions share with other commands. */
export interface SharedEncoders {
  /** Writes the values of a new task, with the next sequence of the entry. */
  readonly submitItem: (task: TaskDefinition) => void;
  /** Writes a definition with the new values, whether it has data, and the position of large data. */
  readonly editSource: (edit: Pick<EditChange, "data" | "priority">) => void;
  /** Writes a Finish or Release command of one item. */
  readonly ending: (ending: NonNullable<LoggedTransaction["ending"]>) => void;
}

/** Task states as the scripts match them: one digit each. */
export function stateDigits(states: readonly TaskState[]): string {
  return states.join("");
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
  w.array(6)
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
  write({ session, sequence, settledThrough, transactions }: TransactCommand): void {
    const w = this.#w;
    w.text(session).number(sequence).number(settledThrough).array(transactions.length);
    for (const { queue, conditions, ending, changes } of transactions) {
      this.#queue = queue;
      w.array(5).text(queue);
      this.#conditions(conditions);
      w.texts([...this.#countersOf(changes, new Set())]);
      if (ending === undefined) w.boolean(false);
      else this.#shared.ending(ending);
      this.#changes(changes);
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
          w.array(6).number(TEST.task).boolean(negated);
          this.#task(kind.value.task);
          w.optional(kind.value.revision).boolean(kind.value.blocked);
          this.#task(kind.value.otherParentThan);
          break;
        case "variable":
          w.array(7).number(TEST.variable).boolean(negated);
          this.#variable(kind.value.variable);
          w.optional(kind.value.revision);
          w.optional(kind.value.atLeast).boolean(kind.value.permanent);
          w.optional(kind.value.linksTo);
          break;
        case "anyTask":
          w.array(3).number(TEST.anyTask).boolean(negated).text(stateDigits(kind.value.states));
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
          w.array(4).number(CHANGE.branch);
          this.#conditions(kind.value.conditions);
          this.#changes(kind.value.changes);
          w.boolean(kind.value.exits);
          break;
        case "submit":
          this.#submit(kind.value);
          break;
        case "edit":
          this.#edit(kind.value);
          break;
        case "cancel":
          w.array(2).number(CHANGE.cancel);
          this.#task(kind.value);
          break;
        case "delete":
          w.array(3).number(CHANGE.delete);
          this.#task(kind.value.task).boolean(kind.value.cascades);
          break;
        case "trim":
          w.array(5)
            .number(CHANGE.trim)
            .text(stateDigits([kind.value.state]));
          w.optional(kind.value.keep);
          w.optional(kind.value.ageMs).number(kind.value.limit);
          break;
        case "set":
          this.#set(kind.value);
          break;
        case "increment":
          w.array(4).number(CHANGE.increment).text(this.#counterKey(kind.value));
          w.number(kind.value.amount || 1).number(this.#expiryOf(kind.value.ttlMs));
          break;
        case "publish":
          w.array(6)
            .number(CHANGE.publish)
            .text(kind.value.queue || this.#queue)
            .text(kind.value.text);
          this.#task(kind.value.subject)
            .boolean(kind.value.withResult)
            .boolean(kind.value.withNumber);
          break;
        case "report":
          w.array(4).number(CHANGE.report).number(kind.value.tag);
          this.#task(kind.value.task);
          this.#variable(kind.value.variable);
          break;
        case undefined:
          throw new Error("cannot encode a change without a kind");
      }
    }
  }

  #submit({ task, numbered, externalId, rank, placement, parentage }: SubmitChange): void {
    if (task?.$case !== "definition") throw new Error("cannot encode a task without a definition");
    this.#w.array(8).number(CHANGE.submit).array(8);
    this.#shared.submitItem(task.value);
    this.#w.number(this.#atMs + IDEMPOTENCY_WINDOW_MS).boolean(numbered);
    this.#w.optional(externalId).number(rank);
    this.#placement(placement);
    this.#parentage(parentage);
  }

  #edit(edit: EditChange): void {
    this.#w.array(11).number(CHANGE.edit);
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
    this.#w.array(7).number(CHANGE.set);
    this.#variable(variable);
    this.#w.optional(value === undefined || isLink ? undefined : String(value.value));
    this.#w.optional(isLink ? VARIABLE_KIND.link : isUnbound ? VARIABLE_KIND.unbound : undefined);
    this.#task(isLink ? value.value : undefined)
      .number(this.#expiryOf(ttlMs))
      .boolean(keepsTtl);
  }

  #placement(placement: Placement | undefined): void {
    const w = this.#w;
    const kind = placement?.kind;
    if (kind === undefined) w.boolean(false);
    else if (kind.$case === "runAtMs") w.array(2).number(PLACEMENT.runAtMs).number(kind.value);
    else if (kind.$case === "sortKey") w.array(2).number(PLACEMENT.front).text(kind.value);
    else if (kind.$case !== "park") w.array(2).number(PLACEMENT[kind.$case]).boolean(kind.value);
    else {
      const { forChildren, held, delayMs, front, notice } = kind.value;
      w.array(6)
        .number(PLACEMENT.park)
        .boolean(forChildren)
        .boolean(held)
        .number(delayMs)
        .boolean(front)
        .text(notice);
    }
  }

  #parentage(parentage: Parentage | undefined): void {
    if (parentage === undefined) {
      this.#w.boolean(false);
      return;
    }
    this.#w.array(4);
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
    this.#w.array(3).text(ref.queue || this.#queue);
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
