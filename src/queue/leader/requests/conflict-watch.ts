// Tells an atomic batch whether the log has changed what it has looked up.
import { QueueError } from "../../../contract/errors.js";
import type { Command } from "../../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { Change } from "../../../gen/mesh/v1/transaction.js";
import { idempotencyKeyOf, uniqueKeyOf } from "../../state/definition-rules.js";
import { innerKind } from "../../state/operation-steps.js";
import { isForeign } from "./key-owners.js";

// The prefixes separate the kinds of key from each other and from IDs.
export const idempotencyName = (task: TaskDefinition): string => `i:${idempotencyKeyOf(task)}`;
export const uniqueName = (task: TaskDefinition): string => `u:${uniqueKeyOf(task)}`;

export function keysOf(task: TaskDefinition): string[] {
  const keys = task.idempotencyKey === "" ? [] : [idempotencyName(task)];
  return task.uniqueKey === "" ? keys : [...keys, uniqueName(task)];
}

/** The keys through which an item can match a task. */
export function allKeysOf(task: TaskDefinition): string[] {
  const { queue, type, debounce } = task;
  return debounce === undefined
    ? keysOf(task)
    : [...keysOf(task), `d:${queue}\n${type}\n${debounce.key}`];
}

export function conflictError(): QueueError {
  const message = "not accepted: other calls changed the keys or dependencies of the atomic batch";
  return new QueueError("overloaded", message, { retryAfterMs: 1_000 });
}

/** Observes the entries that are proposed after a batch has begun to look up its keys. */
export class ConflictWatch {
  /** The error with which `check` has withdrawn the batch. */
  error: QueueError | undefined;
  readonly #items = new Map<string, TaskDefinition>();
  readonly #isExact: boolean;
  readonly #deletedIds = new Set<string>();
  #mayBeTaken = false;

  /** @param isExact whether any new holder of a key is a conflict, and not only one that the item may not match */
  constructor(items: readonly TaskDefinition[], isExact: boolean) {
    for (const item of items) for (const key of allKeysOf(item)) this.#items.set(key, item);
    this.#isExact = isExact;
  }

  /** Every command that can give a task a key or delete a task must be handled here. */
  see(command: Command): void {
    const kind = innerKind(command);
    if (kind?.$case === "submit") {
      this.#mayBeTaken ||= kind.value.tasks.some((task) => this.#conflictsWith(task));
    } else if (kind?.$case === "retry") {
      // A retried task reacquires its unique key, which the command does not show.
      this.#mayBeTaken ||= this.#isExact;
    } else if (kind?.$case === "drop") {
      for (const id of kind.value.taskIds) this.#deletedIds.add(id);
    } else if (kind?.$case === "transact") {
      for (const { changes } of kind.value.transactions) this.#seeChanges(changes);
    }
  }

  #conflictsWith(task: TaskDefinition): boolean {
    if (this.#isExact && keysOf(task).some((key) => this.#items.has(key))) return true;
    return allKeysOf(task).some((key) => {
      const item = this.#items.get(key);
      return item !== undefined && isForeign(item, task);
    });
  }

  /** A task that is deleted by its key or its age cannot be identified here. */
  #seeChanges(changes: readonly Change[]): void {
    for (const { kind } of changes) {
      if (kind?.$case === "branch") this.#seeChanges(kind.value.changes);
      else if (kind?.$case === "delete") this.#deletedIds.add(kind.value.task?.id ?? "");
      else if (kind?.$case === "submit" && kind.value.task?.$case === "definition")
        this.#mayBeTaken ||= this.#conflictsWith(kind.value.task.value);
    }
  }

  /** Returns an error if the lookup may be out of date. */
  check(dependencies: readonly string[]): QueueError | undefined {
    if (this.#mayBeTaken || dependencies.some((id) => this.#deletedIds.has(id))) {
      this.error = conflictError();
    }
    return this.error;
  }
}
