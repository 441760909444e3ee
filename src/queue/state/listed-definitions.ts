// Caches the definitions of the listed tasks that recent transactions may have submitted, so that an assignee need
// not read them from Redis. They are found by sequence, because only Redis knows the ID of a numbered task, and because
// the ID of a deleted task can be used again.
import type { Command } from "../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import { payloadText } from "../../wire/payload.js";
import { MAX_TASKS_PER_ENTRY, submissionIndex } from "./committed-entry.js";
import { submissionsOf } from "./definition-rules.js";

const MAX_BYTES = 16 * 1_024 * 1_024;
/** Estimated memory of a definition, apart from its data. */
const OVERHEAD_BYTES = 600;
/** Larger data stays a view of its log entry, because every node would pay for the copy. */
const MAX_COPIED_LENGTH = 16_384;
/** Larger data would evict the definitions of many tasks. */
const MAX_DATA_LENGTH = MAX_BYTES / 16;

interface Entry {
  /** By position in the log entry. */
  readonly tasks: ReadonlyMap<number, TaskDefinition>;
  readonly bytes: number;
}

export class ListedDefinitions {
  /** For the worker's side, which does not know the layout of a sequence. */
  readonly submissionIndex = submissionIndex;
  readonly #entries = new OldestFirstMap<number, Entry>();
  #bytes = 0;

  get(id: string, sequence: number): TaskDefinition | undefined {
    const entry = this.#entries.get(submissionIndex(sequence));
    const task = entry?.tasks.get(sequence % MAX_TASKS_PER_ENTRY);
    return task && { ...task, id };
  }

  /** Counts positions as command-encoder.ts does. */
  add(index: number, commands: readonly Command[]): void {
    const tasks = new Map<number, TaskDefinition>();
    let [position, bytes, viewedBytes] = [0, 0, 0];
    for (const { kind } of commands) {
      // Whether its submissions take positions depends on whether it is a duplicate.
      if (kind?.$case === "operate") break;
      if (kind?.$case === "submit") position += kind.value.tasks.length;
      if (kind?.$case !== "transact") continue;
      for (const { changes } of kind.value.transactions) {
        for (const { task, numbered, externalId } of submissionsOf(changes)) {
          const isListed = numbered || externalId !== undefined;
          if (
            isListed &&
            task?.$case === "definition" &&
            task.value.data.length <= MAX_DATA_LENGTH
          ) {
            const { data: logged } = task.value;
            const data = logged.length <= MAX_COPIED_LENGTH ? payloadText(logged) : logged;
            tasks.set(position, { ...task.value, data });
            bytes += OVERHEAD_BYTES;
            if (typeof data === "string") bytes += data.length;
            else viewedBytes = data.buffer.byteLength;
          }
          position += 1;
        }
      }
    }
    if (tasks.size === 0) return;
    bytes += viewedBytes;
    this.#entries.set(index, { tasks, bytes });
    this.#bytes += bytes;
    while (this.#bytes > MAX_BYTES) this.#bytes -= this.#entries.takeOldest()?.bytes ?? this.#bytes;
  }
}
