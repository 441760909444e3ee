// Reads the outcomes of client operations, which client-commands.lua stores until they expire.
import type { Redis } from "ioredis";
import type { Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { callRedis } from "./errors.js";
import { operationKey, type RedisKeys } from "./keys.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
  readPacked,
  readPackedSequence,
} from "./records/message-pack.js";
import { EMPTY_KEYRING } from "../../security/encryption/keyring.js";
import { decodeRunState } from "./records/run-state.js";
import { storedStatus } from "./records/stored-enums.js";
import { type TaskReaderOptions, TaskStore } from "./task-store.js";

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
}

export class OperationReader {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #store: TaskStore;

  constructor({ redis, keys, keyring = EMPTY_KEYRING }: TaskReaderOptions) {
    this.#redis = redis;
    this.#keys = keys;
    this.#store = new TaskStore(redis, keys, keyring);
  }

  /**
   * Returns an operation's outcome. Undefined if Redis has not applied it or it has expired.
   * @throws RedisUnavailable
   */
  async responseOf(operationId: string): Promise<OperationResponse | undefined> {
    const key = this.#keys.idempotent(operationKey(operationId));
    const value = await callRedis(() => this.#redis.getBuffer(key));
    if (value === null) return undefined;
    const [, packed] = readPackedSequence(value);
    const [changed, previousStatus, state, uniqueKeyOwner] = asArray(readPacked(asBytes(packed)));
    return {
      changed: asArray(changed).map(asText),
      previousStatus: storedStatus(asNumber(previousStatus)),
      task: await this.#taskOf(asBytes(state)),
      uniqueKeyOwner: asText(uniqueKeyOwner) === "" ? undefined : asText(uniqueKeyOwner),
    };
  }

  async #taskOf(bytes: Buffer): Promise<Task | undefined> {
    if (bytes.length === 0) return undefined;
    // The task was not running after the operation, so a handler's progress does not belong in this view.
    const [task] = await this.#store.tasks(new Map([["", decodeRunState(bytes)]]));
    return task;
  }
}
