// Looks through tasks in the order of their submission for those that match, for a bounded time: whoever
// wants more goes on where it ended.
import type { Redis } from "ioredis";
import type { Seals } from "../../security/encryption/seals.js";
import { callRedis } from "./errors.js";
import type { RedisKeys } from "./keys.js";
import { asText, readPackedSequence } from "./packed-reader.js";
import {
  behind,
  firstOf,
  type IndexedTask,
  isBehind,
  type Order,
  type SequenceRange,
} from "./sequence-index.js";
import { StateHead } from "./state-head.js";
import { sequencesOf } from "./submission-times.js";
import { type TaskFilter, TaskMatcher } from "./task-filter.js";
import { sourcesOf } from "./task-sources.js";
import type { TaskStore } from "./task-store.js";

/** Tasks looked at in the first step, and in any: the node and Redis serve others in between. */
const FIRST_STEP = 64;
const MAX_STEP = 1_000;

export interface SearchQuery extends TaskFilter {
  /** By submission; newest first where it is not given. */
  readonly order?: Order | undefined;
  /** Sequence behind which it goes on; undefined from the beginning. */
  readonly after?: number | undefined;
  /** No further step begins after so long. */
  readonly patienceMs: number;
}

/**
 * Is shown each task that matches, in the order asked for, with its state as it is stored.
 * @returns whether it wants to see more
 */
export type Visitor = (id: string, state: Buffer) => boolean;

export interface SearchEnd {
  /** Where to go on; undefined where no task is left. */
  readonly next: number | undefined;
  /** Tasks that were looked at. */
  readonly searched: number;
}

interface FoundTask extends IndexedTask {
  /** Undefined where it does not match. */
  readonly state: Buffer | undefined;
}

export interface TaskSearchParts {
  readonly redis: Redis;
  readonly keys: RedisKeys;
  readonly store: TaskStore;
  readonly seals: Seals;
}

export class TaskSearch {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #store: TaskStore;
  readonly #seals: Seals;

  constructor({ redis, keys, store, seals }: TaskSearchParts) {
    this.#redis = redis;
    this.#keys = keys;
    this.#store = store;
    this.#seals = seals;
  }

  /** @throws RedisUnavailable */
  async run(query: SearchQuery, visit: Visitor): Promise<SearchEnd> {
    const { ids = [], text = "", after } = query;
    if (ids.length > 0) return this.#amongFew(ids, query, visit);
    // A name says which task is meant: where there is one, nothing is looked through.
    const named = text === "" || after !== undefined ? [] : await this.#named(text);
    if (named.length > 0) return this.#amongFew(named, { ...query, text: undefined }, visit);
    const reading = { redis: this.#redis, keys: this.#keys, store: this.#store };
    const [sources, range] = await Promise.all([
      sourcesOf(this.#redis, this.#keys, query),
      sequencesOf(reading, query),
    ]);
    if (sources.length === 0) return { next: undefined, searched: 0 };
    return this.#walk(sources, range, query, visit);
  }

  async #walk(
    sources: readonly string[],
    within: SequenceRange,
    query: SearchQuery,
    visit: Visitor,
  ): Promise<SearchEnd> {
    const { order = "newest", after } = query;
    const matcher = new TaskMatcher(query, this.#seals);
    const endsAtMs = performance.now() + query.patienceMs;
    let range = after === undefined ? within : behind(within, after, order);
    let searched = 0;
    // Where most match, the first step is enough; where few do, steps grow.
    for (let count = FIRST_STEP; ; count = Math.min(MAX_STEP, count * 4)) {
      const { tasks, exhausted } = await firstOf(this.#redis, sources, range, order, count);
      const judged = await this.#judge(tasks, matcher);
      const isLastStep = exhausted && judged.length === tasks.length;
      const seen = show(judged, visit);
      searched += seen;
      const last = judged[seen - 1]?.sequence;
      const isEnd = isLastStep && seen === judged.length;
      if (isEnd || last === undefined) return { next: undefined, searched };
      if (seen < judged.length || performance.now() >= endsAtMs) return { next: last, searched };
      range = behind(range, last, order);
    }
  }

  /** Looks at these tasks alone. */
  async #amongFew(ids: readonly string[], query: SearchQuery, visit: Visitor): Promise<SearchEnd> {
    const { order = "newest", after } = query;
    const matcher = new TaskMatcher(query, this.#seals);
    const tasks: IndexedTask[] = [];
    for (const [i, state] of (await this.#store.stored(ids)).entries()) {
      if (state === null) continue;
      const { sequence } = new StateHead(state);
      if (after === undefined || isBehind(sequence, after, order)) {
        tasks.push({ id: ids[i] ?? "", sequence });
      }
    }
    tasks.sort((a, b) => (order === "newest" ? b.sequence - a.sequence : a.sequence - b.sequence));
    const judged = await this.#judge(tasks, matcher);
    const seen = show(judged, visit);
    const next = seen < tasks.length ? judged[seen - 1]?.sequence : undefined;
    return { next, searched: seen };
  }

  /**
   * Which of the tasks match; of the first ones alone where those behind them have so much data that it is
   * read in the next step.
   */
  async #judge(tasks: readonly IndexedTask[], matcher: TaskMatcher): Promise<FoundTask[]> {
    const states = await this.#store.stored(tasks.map(({ id }) => id));
    const matches = states.map((state) => (state === null ? "no" : matcher.match(state)));
    const apart = tasks.filter((_, i) => matches[i] === "by-data").map(({ id }) => id);
    const data = apart.length === 0 ? undefined : await this.#store.firstData(apart);
    const judged: FoundTask[] = [];
    for (const [i, task] of tasks.entries()) {
      let isMatch = matches[i] === "yes";
      if (matches[i] === "by-data") {
        const text = data?.get(task.id);
        const state = states[i];
        if (text === undefined || !state) break;
        isMatch = matcher.matchData(state, text);
      }
      judged.push({ ...task, state: isMatch ? (states[i] ?? undefined) : undefined });
    }
    return judged;
  }

  /** The tasks that have the text as their id or as a key. */
  async #named(text: string): Promise<readonly string[]> {
    const names = [this.#keys.idempotent(text), this.#keys.unique(text)];
    const [byKey, byUnique] = await callRedis(() => this.#redis.mgetBuffer(names));
    const ids = new Set([text]);
    if (byKey) ids.add(asText(readPackedSequence(byKey)[1]));
    if (byUnique) ids.add(byUnique.toString("utf8"));
    const states = await this.#store.stored([...ids]);
    return [...ids].filter((id, i) => isNamed(id, states[i] ?? undefined, text));
  }
}

/** A key may have gone over to another task, or stand for one that is gone. */
function isNamed(id: string, state: Buffer | undefined, text: string): boolean {
  if (state === undefined) return false;
  const { idempotencyKey, uniqueKey } = new StateHead(state).definition;
  return [id, idempotencyKey, uniqueKey].includes(text);
}

/** @returns how many the visitor has seen, or gone past */
function show(tasks: readonly FoundTask[], visit: Visitor): number {
  const last = tasks.findIndex(({ id, state }) => state !== undefined && !visit(id, state));
  return last < 0 ? tasks.length : last + 1;
}
