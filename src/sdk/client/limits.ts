// The client API for the settings of single concurrency keys, and for named limits.
import {
  KEY_SETTINGS,
  NAMED_LIMIT,
  removeKeyInParts,
  wireLimit,
} from "../../contract/resources/limit.js";
import { type Delay, delayMsOf, isDelay } from "../../contract/input/retry-after.js";
import { NO_CHANGE_RULE } from "../../contract/resources/queue.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import {
  KEY,
  NAME,
  requireString,
  requireValues,
  validateOptions,
} from "../../rpc/calls/option-rules.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { PAGE_ITEMS } from "./fixed-limits.js";
import { CALL_RULES, type CallOptions } from "./open-calls.js";
import { LIMIT_RULES, type Queue, type QueueLimits, validateLimits } from "./queues.js";
import { itemsOf, type SendRequest } from "./requests.js";

/** Changes to a key's limits. An omitted field stays, and null removes it. */
export interface KeyLimits extends Pick<QueueLimits, "concurrency" | "rate"> {
  /** The limits replace `perKey` of this queue. Default: they apply to the key's tasks in all queues together. */
  readonly queue?: string;
  /** How many tasks the key starts in one turn. Default: 1. */
  readonly weight?: number | null | undefined;
}

export interface KeyOptions extends CallOptions {
  /** Default: every queue that the token may access. */
  readonly queue?: string;
}

export interface KeySettings extends Pick<Queue, "paused" | "concurrency" | "rate"> {
  readonly weight: number | null;
  /** The number of running tasks. */
  readonly running: number;
}

/** The settings for the key's tasks in all queues together, and those in single queues. */
export interface Key extends KeySettings {
  readonly key: string;
  readonly queues: readonly (KeySettings & { readonly queue: string })[];
}

/** Changes to a named limit. An omitted field stays, and null removes it. Its rate counts the amounts in `uses`. */
export type LimitSettings = Pick<QueueLimits, "concurrency" | "rate">;

export interface Limit extends Pick<Queue, "name" | "concurrency" | "rate"> {
  /** The number of running tasks that use it. */
  readonly running: number;
  /** The amount that tasks have taken in the last `rate.perMs`. */
  readonly used: number;
  readonly blockedUntil: Date | null;
}

const { concurrency, rate, weight } = LIMIT_RULES;

export class Keys {
  readonly #request: SendRequest;

  /** @internal */
  constructor(request: SendRequest) {
    this.#request = request;
  }

  /** Lists the keys that have settings, in alphabetical order. */
  list(options: KeyOptions = {}): AsyncIterable<Key> {
    return itemsOf(async (after) => {
      const { queue, call } = splitOptions(options);
      const page = await this.#request("listKeys", { limit: PAGE_ITEMS, after, queue }, call);
      return { items: page.keys.map(KEY_SETTINGS.value), next: page.nextAfter };
    });
  }

  /** Any key can be read, whether or not it has settings. */
  async get(key: string, options: CallOptions = {}): Promise<Key> {
    const response = await this.#request("getKey", { key: checkedKey(key) }, options);
    return KEY_SETTINGS.value(requirePresent(response.key));
  }

  /** Changes the limits that you pass, also for the tasks that already wait. */
  async limit(key: string, limits: KeyLimits, options: CallOptions = {}): Promise<Key> {
    validateLimits({ queue: NAME, concurrency, rate, weight }, limits);
    requireValues(limits, "concurrency", "rate", "weight");
    const { queue, ...fields } = limits;
    const change = wireLimit(fields);
    if (change.only === "") throw invalidField("limits", NO_CHANGE_RULE);
    const request = { key: checkedKey(key), queue: queue ?? "", ...change };
    const response = await this.#request("limitKey", request, options);
    return KEY_SETTINGS.value(requirePresent(response.key));
  }

  /** No task of the key starts after this resolves; running tasks continue. */
  async pause(key: string, options: KeyOptions = {}): Promise<Key> {
    return this.#call("pauseKey", key, options);
  }

  async resume(key: string, options: KeyOptions = {}): Promise<Key> {
    return this.#call("resumeKey", key, options);
  }

  /**
   * Deletes the key's schedules, tasks and settings. Unfinished tasks are cancelled first, with their descendants.
   * `timeoutMs` applies to each page of 1,000 tasks.
   * @throws RefusedError "not_deletable" if tasks remain, for example to run their undos
   */
  async remove(
    key: string,
    options: KeyOptions = {},
  ): Promise<{ readonly tasks: number; readonly schedules: number }> {
    const { queue, call } = splitOptions(options);
    const request = { key: checkedKey(key), queue };
    return removeKeyInParts((cursor) => this.#request("removeKey", { ...request, cursor }, call));
  }

  async #call(rpc: "pauseKey" | "resumeKey", key: string, options: KeyOptions): Promise<Key> {
    const { queue, call } = splitOptions(options);
    const response = await this.#request(rpc, { key: checkedKey(key), queue }, call);
    return KEY_SETTINGS.value(requirePresent(response.key));
  }
}

export class Limits {
  readonly #request: SendRequest;

  /** @internal */
  constructor(request: SendRequest) {
    this.#request = request;
  }

  /** Lists the named limits by name. */
  list(options: CallOptions = {}): AsyncIterable<Limit> {
    return itemsOf(async () => {
      const { limits } = await this.#request("listLimits", {}, options);
      return { items: limits.map(NAMED_LIMIT.value), next: "" };
    });
  }

  /** @throws RefusedError "not_found" */
  async get(name: string, options: CallOptions = {}): Promise<Limit> {
    requireString("name", name);
    const { limit } = await this.#request("getLimit", { name }, options);
    return NAMED_LIMIT.value(requirePresent(limit));
  }

  /** Creates the limit, or changes the settings that you pass. They also apply to the tasks that already wait. */
  async set(name: string, settings: LimitSettings, options: CallOptions = {}): Promise<Limit> {
    requireString("name", name);
    validateLimits({ concurrency, rate }, settings);
    const { limit } = await this.#request("setLimit", { name, ...wireLimit(settings) }, options);
    return NAMED_LIMIT.value(requirePresent(limit));
  }

  /**
   * Holds back every task that uses the limit, for up to a day. A block that lasts longer stays, except that 0 ends it.
   * @param delay milliseconds, or a Retry-After header as the response has it
   */
  async block(name: string, delay: Delay, options: CallOptions = {}): Promise<Limit> {
    requireString("name", name);
    if (!isDelay(delay))
      throw invalidField("delay", "must be a number of milliseconds, or a Retry-After header");
    const forMs = Math.ceil(delayMsOf(delay));
    const { limit } = await this.#request("blockLimit", { name, forMs }, options);
    return NAMED_LIMIT.value(requirePresent(limit));
  }

  /** @throws RefusedError "not_deletable" if a schedule or an unfinished task uses the limit */
  async delete(name: string, options: CallOptions = {}): Promise<void> {
    requireString("name", name);
    await this.#request("deleteLimit", { name }, options);
  }
}

function checkedKey(key: string): string {
  const [isValid, expected] = KEY;
  if (!isValid(key)) throw invalidField("key", expected);
  return key;
}

function splitOptions(options: KeyOptions): { queue: string; call: CallOptions } {
  validateOptions({ queue: NAME, ...CALL_RULES }, options);
  requireValues(options, ...Object.keys(CALL_RULES));
  const { queue = "", ...call } = options;
  return { queue, call };
}
