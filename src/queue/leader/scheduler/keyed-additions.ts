// Predicts a transaction that adds a task unless its key is taken, so that the task can be assigned in its own entry.
// Only Redis knows the keys, so the leader probes it before it proposes the transaction. As with Redis's WATCH, the
// probe counts only if no later entry may have changed what it read.
import type { LoggedTransaction } from "../../../gen/mesh/v1/command.js";
import { KeyScope, type TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { Change } from "../../../gen/mesh/v1/transaction.js";
import type { KeyProbe, KeyQuery } from "../../redis/reader.js";
import { prefixOf } from "./job-numbers.js";

/** Beyond these limits, additions only have to wait for Redis. */
const MAX_KEY_LENGTH = 256;
const MAX_WRITES = 10_000;

/** A transaction that increments a counter, stops if a key is taken, and otherwise submits a pending task with it. */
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
  const outer = changes.length === 1 ? changes[0]?.kind : undefined;
  if (conditions.length > 0 || ending !== undefined || outer?.$case !== "branch") return undefined;
  const steps = outer.value.changes.filter(({ kind }) => kind?.$case !== "publish");
  if (outer.value.conditions.length > 0 || steps.length !== 3) return undefined;
  const [increment, guard, submit] = steps.map(({ kind }) => kind);
  if (increment?.$case !== "increment" || guard?.$case !== "branch" || submit?.$case !== "submit")
    return undefined;
  const { task, numbered, externalId, rank, placement, parentage } = submit.value;
  const [test] = guard.value.conditions;
  const ref =
    test?.negated === false && test.kind?.$case === "task" ? test.kind.value.task : undefined;
  if (task?.$case !== "definition" || ref === undefined) return undefined;
  const definition = task.value;
  const { id, uniqueKey } = definition;
  const isPending =
    externalId !== undefined && !numbered && !placement && !parentage && definition.runAtMs <= atMs;
  const isGuardedByKey =
    uniqueKey !== "" &&
    uniqueKey.length <= MAX_KEY_LENGTH &&
    definition.keyScope === KeyScope.QUEUE &&
    ref.uniqueKey === uniqueKey &&
    ref.link === "" &&
    !ref.numbered &&
    guard.value.changes.every(({ kind }) => kind?.$case === "publish");
  const isInQueue = [increment.value, ref, definition].every(
    (one) => (one.queue || queue) === queue,
  );
  if (!isPending || !isGuardedByKey || !isInQueue || (increment.value.amount || 1) !== 1)
    return undefined;
  return {
    queue,
    id,
    uniqueKey,
    otherId: ref.id,
    counterKey: increment.value.key,
    definition,
    rank,
  };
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

  /** The counter's value before an addition, if the probe still shows that the task is new. */
  counterBefore({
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
    const counter = counterName(queue, counterKey);
    return isWritten(counter) ? this.#writes.get(counter)?.counter : probe.counter;
  }

  /** Call after `record` if an addition was predicted, so that the next one need not wait for Redis to apply it. */
  recordCounter({ queue, counterKey }: KeyedAddition, counter: number, index: number): void {
    this.#writes.set(counterName(queue, counterKey), { index, counter });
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
