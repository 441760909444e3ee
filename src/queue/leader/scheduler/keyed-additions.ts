// Predicts a transaction that adds a task unless its ID or key is taken, so that the task can be assigned in its own
// entry. Only Redis knows those, so the leader probes it before it proposes the transaction. As with Redis's WATCH,
// the probe counts only if no later entry may have changed what it read.
import type { LoggedTransaction } from "../../../gen/mesh/v1/command.js";
import { KeyScope, type TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { Branch, Change, SubmitChange } from "../../../gen/mesh/v1/transaction.js";
import type { KeyProbe, KeyQuery } from "../../redis/reader.js";
import { prefixOf } from "./job-numbers.js";

/** Beyond these limits, additions only have to wait for Redis. */
const MAX_KEY_LENGTH = 256;
const MAX_WRITES = 10_000;

/**
 * A transaction that increments a counter, stops if a key is taken, and otherwise submits a pending task with it. If it
 * only submits the task, its ID is the only key, and `uniqueKey`, `otherId` and `counterKey` are empty.
 */
export interface KeyedAddition extends KeyQuery {
  readonly definition: TaskDefinition;
  readonly rank: number;
  /** Set once Redis has found the task to be new. */
  probe?: KeyProbe | undefined;
}

export function keyedAdditionOf(
  { queue, conditions, ending, changes }: LoggedTransaction,
  atMs: number,
): KeyedAddition | undefined {
  if (conditions.length > 0 || ending !== undefined || changes.length !== 1) return undefined;
  const kind = changes[0]?.kind;
  if (kind?.$case === "branch") return guardedAdditionOf(kind.value, queue, atMs);
  const addition =
    kind?.$case === "submit" ? pendingAdditionOf(kind.value, queue, atMs) : undefined;
  return addition?.uniqueKey === "" ? addition : undefined;
}

/** Undefined unless the submission makes a listed task pending in the transaction's queue. */
function pendingAdditionOf(
  { task, numbered, externalId, rank, placement, parentage }: SubmitChange,
  queue: string,
  atMs: number,
): KeyedAddition | undefined {
  if (task?.$case !== "definition" || externalId === undefined) return undefined;
  const definition = task.value;
  if (numbered || placement || parentage || definition.runAtMs > atMs) return undefined;
  if ((definition.queue || queue) !== queue) return undefined;
  const { id, uniqueKey } = definition;
  return { queue, id, uniqueKey, otherId: "", counterKey: "", definition, rank };
}

function guardedAdditionOf(branch: Branch, queue: string, atMs: number): KeyedAddition | undefined {
  const steps = branch.changes.filter(({ kind }) => kind?.$case !== "publish");
  if (branch.conditions.length > 0 || steps.length !== 3) return undefined;
  const [increment, guard, submit] = steps.map(({ kind }) => kind);
  if (increment?.$case !== "increment" || guard?.$case !== "branch" || submit?.$case !== "submit")
    return undefined;
  const addition = pendingAdditionOf(submit.value, queue, atMs);
  const [test] = guard.value.conditions;
  const ref =
    test?.negated === false && test.kind?.$case === "task" ? test.kind.value.task : undefined;
  if (addition === undefined || ref === undefined) return undefined;
  const { definition, uniqueKey } = addition;
  const isGuardedByKey =
    uniqueKey !== "" &&
    uniqueKey.length <= MAX_KEY_LENGTH &&
    definition.keyScope === KeyScope.QUEUE &&
    ref.uniqueKey === uniqueKey &&
    ref.link === "" &&
    !ref.numbered &&
    guard.value.changes.every(({ kind }) => kind?.$case === "publish");
  const isInQueue = [increment.value, ref].every((one) => (one.queue || queue) === queue);
  if (!isGuardedByKey || !isInQueue || (increment.value.amount || 1) !== 1) return undefined;
  return { ...addition, otherId: ref.id, counterKey: increment.value.key };
}

/** Remembers which entry last wrote each task ID, key and counter. */
export class RecentWrites {
  readonly #writes = new Map<string, { readonly index: number; readonly counter?: number }>();
  /** Any name may have been written up to this entry. */
  #unknownIndex = 0;

  recordUnknown(index: number): void {
    this.#unknownIndex = index;
    if (this.#writes.size > 0) this.#writes.clear();
  }

  /** Records everything that changes may write, whichever of their branches apply. */
  record(changes: readonly Change[], ownQueue: string, index: number): void {
    for (const { kind } of changes) {
      if (kind?.$case === "branch") this.record(kind.value.changes, ownQueue, index);
      else if (kind?.$case === "submit" && kind.value.task !== undefined) {
        const { id, queue, uniqueKey } = kind.value.task.value;
        this.#set(kind.value.numbered ? prefixOf(id) : id, index);
        if (uniqueKey !== "") this.#set(keyName(queue, uniqueKey), index);
      } else if (kind?.$case === "increment" || kind?.$case === "set") {
        const variable = kind.$case === "set" ? kind.value.variable : kind.value;
        this.#set(counterName(variable?.queue || ownQueue, variable?.key ?? ""), index);
      }
    }
  }

  /** The number that an addition takes, or 0 if it has no counter. Undefined unless its task is certainly new. */
  numberOf({
    queue,
    id,
    otherId,
    uniqueKey,
    counterKey,
    probe,
  }: KeyedAddition): number | undefined {
    if (
      probe === undefined ||
      probe.index < this.#unknownIndex ||
      counterKey.length >= MAX_KEY_LENGTH
    )
      return undefined;
    const isWritten = (name: string): boolean => (this.#writes.get(name)?.index ?? 0) > probe.index;
    const names = [id, prefixOf(id), otherId, prefixOf(otherId), keyName(queue, uniqueKey)];
    if (names.some(isWritten)) return undefined;
    if (counterKey === "") return 0;
    const name = counterName(queue, counterKey);
    const counter = isWritten(name) ? this.#writes.get(name)?.counter : probe.counter;
    return counter === undefined ? undefined : counter + 1;
  }

  /** Call after `record` if an addition was predicted, so that the next one need not wait for Redis to apply it. */
  recordCounter({ queue, counterKey }: KeyedAddition, counter: number, index: number): void {
    if (counterKey !== "") this.#writes.set(counterName(queue, counterKey), { index, counter });
  }

  #set(name: string, index: number): void {
    if (this.#writes.size >= MAX_WRITES) this.recordUnknown(index);
    this.#writes.set(name, { index });
  }
}

const keyName = (queue: string, key: string): string =>
  `${queue} key ${key.slice(0, MAX_KEY_LENGTH)}`;
const counterName = (queue: string, key: string): string =>
  `${queue} counter ${key.slice(0, MAX_KEY_LENGTH)}`;
