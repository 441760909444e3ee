// Reads the outcomes of client operations, which client-commands.lua stores until they expire.
import type { Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { readValues } from "./checked-reads.js";
import { operationKey } from "./keys.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
  readPacked,
  readPackedSequence,
} from "./records/message-pack.js";
import { decodeRunState } from "./records/run-state.js";
import { storedStatus } from "./records/state-layout.js";
import { TaskStore } from "./task-store.js";
import { Keyspace } from "./keyspace.js";
import { type REJECTION, RESPONSE } from "./records/layouts.js";

export type Rejection = (typeof REJECTION)[keyof typeof REJECTION];

/** An operation's effect on the tasks that it names. */
export interface OperationResponse {
  /** The IDs of the changed tasks. */
  readonly changed: readonly string[];
  /** The first task's previous status, or UNSPECIFIED if it did not exist. */
  readonly previousStatus: TaskStatus;
  /** The task just after the operation, if it was the only task and was changed. */
  readonly task: Task | undefined;
  /** The task that holds the same unique key, if that prevented the change. */
  readonly uniqueKeyOwner: string | undefined;
  /** Why its only task is unchanged. See the rule REJECTION_REASONS. */
  readonly rejection?: Rejection | undefined;
  /** How many rollbacks a cancellation has started, if any. */
  readonly rollbacks?: number | undefined;
}

export class OperationReader extends Keyspace {
  readonly #store = new TaskStore(this);

  /**
   * Returns an operation's outcome. Undefined if Redis has not applied it or it has expired.
   * @throws RedisUnavailable
   */
  async responseOf(operationId: string): Promise<OperationResponse | undefined> {
    const key = this.keys.idempotent(operationKey(operationId));
    const [value] = await readValues(this, [key]);
    if (!value) return undefined;
    const [, packed] = readPackedSequence(value);
    const fields = asArray(readPacked(asBytes(packed)));
    const uniqueKeyOwner = fields[RESPONSE.KEY_HOLDER];
    const copy = asBytes(fields[RESPONSE.STATE]);
    return {
      changed: asArray(fields[RESPONSE.CHANGED_IDS]).map(asText),
      previousStatus: storedStatus(asNumber(fields[RESPONSE.STATUS])),
      task: copy.length === 0 ? undefined : await this.#store.taskFromCopy(decodeRunState(copy)),
      uniqueKeyOwner: asText(uniqueKeyOwner) === "" ? undefined : asText(uniqueKeyOwner),
      rejection: (fields[RESPONSE.REJECTION] || undefined) as Rejection | undefined,
      rollbacks: fields[RESPONSE.ROLLBACKS] as number | undefined,
    };
  }
}
