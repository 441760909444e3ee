// Reads the variables of a queue, as kept-keys.lua stores them.
import type { Variable, VariablePage, VariableSelector } from "../../gen/mesh/v1/variable.js";
import { ANY_TASK, FIELD, taskContext, variableContext } from "../../security/encryption/cipher.js";
import { decryptMessage } from "../../security/encryption/decrypt.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import { NEVER_EXPIRES_MS, parseVariableKey, variableKey } from "./keys.js";
import {
  asArray,
  asNumber,
  asText,
  type Packed,
  readPackedSequence,
} from "./records/message-pack.js";
import { RedisScript } from "./script.js";
import { Keyspace, pairsOf } from "./keyspace.js";
import { VARIABLE, VARIABLE_KIND } from "./records/layouts.js";

const MAX_RESPONSE_BYTES = 2 * 1_048_576;

const script = new RedisScript("variables-read.lua");

type StoredPage = readonly [count: number, last: Buffer, entries: Buffer[]];

export class VariableReader extends Keyspace {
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
    const pages = await script.call<StoredPage[]>(this, [MAX_RESPONSE_BYTES, ...args]);
    return pages.map(([count, last, entries]) => ({
      variables: decodeVariables(entries, nowMs, this.keyring),
      count,
      nextAfter: last.length === 0 ? undefined : parseVariableKey(last.toString()).key,
    }));
  }
}

/**
 * Decodes alternating stored keys and values, omitting those that have expired by `nowMs`.
 * @throws DecryptionError
 */
export function decodeVariables(
  entries: readonly Buffer[],
  nowMs: number,
  keyring: Keyring,
): Variable[] {
  const variables: Variable[] = [];
  for (const [storedKey, stored] of pairsOf(entries)) {
    const [until, fields] = readPackedSequence(stored);
    const variable = asArray(fields);
    const origin = variable.slice(VARIABLE.KIND);
    const untilMs = asNumber(until);
    if (untilMs <= nowMs) continue;
    variables.push({
      key: parseVariableKey(storedKey.toString()).key,
      value: variableText(storedKey.toString(), asText(variable[VARIABLE.TEXT]), origin, keyring),
      revision: asNumber(variable[VARIABLE.REVISION]),
      ttlMs: untilMs === NEVER_EXPIRES_MS ? undefined : Math.ceil(untilMs - nowMs),
    });
  }
  return variables;
}

/**
 * Returns a variable's value as callers see it.
 * @param origin its kind and its task, if it is not plain text
 * @throws DecryptionError
 */
export function variableText(
  storedKey: string,
  text: string,
  [kind, source]: readonly Packed[],
  keyring: Keyring,
): string {
  const { queue, taskId, key } = parseVariableKey(storedKey);
  switch (kind) {
    case VARIABLE_KIND.LINK:
      return text;
    case VARIABLE_KIND.RESULT:
      return keyring.decrypt(text, taskContext(asText(source), FIELD.result));
    case VARIABLE_KIND.ERROR:
      return JSON.stringify(decryptMessage(asText(source), text, keyring));
    default:
      return keyring.decrypt(
        text,
        variableContext(queue, kind === VARIABLE_KIND.UNBOUND ? ANY_TASK : taskId, key),
      );
  }
}
