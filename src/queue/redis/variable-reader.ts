// Reads the variables of a queue, as variable-commands.lua stores them.
import type { Redis } from "ioredis";
import type { Variable, VariablePage, VariableSelector } from "../../gen/mesh/v1/variable.js";
import { variableContext } from "../../security/encryption/cipher.js";
import { EMPTY_KEYRING, type Keyring } from "../../security/encryption/keyring.js";
import { callRedis } from "./errors.js";
import { NEVER_EXPIRES_MS, type RedisKeys, variableKey } from "./keys.js";
import { asArray, asNumber, asText, readPackedSequence } from "./records/message-pack.js";
import { RedisScript } from "./script.js";
import type { TaskReaderOptions } from "./task-store.js";

const MAX_RESPONSE_BYTES = 2 * 1_048_576;

const script = new RedisScript("variables-read.lua");

type StoredPage = readonly [count: number, last: Buffer, ...entries: Buffer[]];

export class VariableReader {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #keyring: Keyring;

  constructor({ redis, keys, keyring = EMPTY_KEYRING }: TaskReaderOptions) {
    this.#redis = redis;
    this.#keys = keys;
    this.#keyring = keyring;
  }

  /**
   * Returns one page per selector, for as many leading selectors as fit in a response. Variables that have
   * expired by `nowMs` are omitted.
   * @throws RedisUnavailable, DecryptionError
   */
  async read(
    queue: string,
    selectors: readonly VariableSelector[],
    nowMs: number,
  ): Promise<VariablePage[]> {
    const args = selectors.flatMap(({ taskId, key, isPrefix, after, limit }) => [
      variableKey(queue, taskId, key),
      after && variableKey(queue, taskId, after),
      isPrefix ? limit : -1,
    ]);
    const pages = (await callRedis(() =>
      script.run(this.#redis, this.#keys.prefix, [MAX_RESPONSE_BYTES, ...args]),
    )) as readonly StoredPage[];
    return pages.map((page, index) =>
      this.#pageOf(queue, selectors[index]?.taskId ?? "", page, nowMs),
    );
  }

  #pageOf(queue: string, taskId: string, page: StoredPage, nowMs: number): VariablePage {
    const [count, last, ...entries] = page;
    const keyOf = (stored: Buffer): string =>
      stored.toString().slice(variableKey(queue, taskId, "").length);
    const variables: Variable[] = [];
    for (let index = 0; index < entries.length; index += 2) {
      const [storedKey, stored] = entries.slice(index, index + 2) as [Buffer, Buffer];
      const [until, fields] = readPackedSequence(stored);
      const [revision, text] = asArray(fields);
      const untilMs = asNumber(until);
      if (untilMs <= nowMs) continue;
      const key = keyOf(storedKey);
      variables.push({
        key,
        value: this.#keyring.decrypt(asText(text), variableContext(queue, taskId, key)),
        revision: asNumber(revision),
        ttlMs: untilMs === NEVER_EXPIRES_MS ? undefined : Math.ceil(untilMs - nowMs),
      });
    }
    return { variables, count, nextAfter: last.length === 0 ? undefined : keyOf(last) };
  }
}
