// Looks through tasks in the order of their submission for those that match, for a bounded time: whoever
// wants more goes on where it ended.
import type { Redis } from "ioredis";
import { KeyScope, TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { Seals } from "../../../security/encryption/seals.js";
import { scopedKey } from "../../state/definition-rules.js";
import { MAX_PRIORITY } from "../../../contract/input/define-task.js";
import { callRedis } from "../errors.js";
import { type RedisKeys, laneName } from "../keys.js";
import { runPipeline } from "../pipeline.js";
import { asText, readPackedSequence } from "../records/message-pack.js";
import { definitionOf } from "../records/run-state.js";
import { StateHead } from "../records/state-head.js";
import type { TaskStore } from "../task-store.js";
import {
  behind,
  firstOf,
  type IndexedTask,
  type Order,
  type SequenceRange,
  EVERY_SEQUENCE,
} from "./sequence-index.js";
import { type TaskFilter, TaskMatcher } from "./task-filter.js";

/** Tasks looked at in the first step, and in any: the node and Redis serve others in between. */
const FIRST_STEP = 64;
const MAX_STEP = 1_000;

export interface SearchQuery extends TaskFilter {
  /** By submission; newest first where it is not given. */
  readonly order?: Order | undefined;
  /** Sequence behind which it goes on; undefined from the beginning. */
  readonly after?: number | undefined;
  /** Only tasks with these sequences. */
  readonly within?: SequenceRange | undefined;
  /** No further step begins after so long. */
  readonly waitLimitMs: number;
  /** No further step begins after this many tasks. */
  readonly maxSearched?: number | undefined;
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
    const ofKey = await this.#ofKey(query);
    if (ofKey !== undefined) {
      return this.#amongFew(
        ids.length === 0 ? ofKey : ofKey.filter((id) => ids.includes(id)),
        query,
        visit,
      );
    }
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
    const { above, below } = query.within ?? EVERY_SEQUENCE;
    const both = { above: Math.max(above, range.above), below: Math.min(below, range.below) };
    return this.#walk(sources, both, query, visit);
  }

  async #walk(
    sources: readonly string[],
    within: SequenceRange,
    query: SearchQuery,
    visit: Visitor,
  ): Promise<SearchEnd> {
    const { order = "newest", after, maxSearched = Infinity } = query;
    const matcher = new TaskMatcher(query, this.#seals);
    const endsAtMs = performance.now() + query.waitLimitMs;
    let range = after === undefined ? within : behind(within, after, order);
    let searched = 0;
    // Where most match, the first step is enough; where few do, steps grow.
    for (let count = FIRST_STEP; ; count = Math.min(MAX_STEP, count * 4)) {
      const { tasks, exhausted } = await firstOf(this.#redis, sources, range, order, count);
      const judged = await this.#judge(tasks, matcher);
      const isLastStep = exhausted && judged.length === tasks.length;
      const { seen, isFull } = show(judged, visit);
      searched += seen;
      const last = judged[seen - 1]?.sequence;
      const isEnd = isLastStep && seen === judged.length;
      if (isEnd || last === undefined) return { next: undefined, searched };
      const isSpent = searched >= maxSearched || performance.now() >= endsAtMs;
      if (isFull || isSpent) return { next: last, searched };
      range = behind(range, last, order);
    }
  }

  /** Looks at these tasks alone. */
  async #amongFew(ids: readonly string[], query: SearchQuery, visit: Visitor): Promise<SearchEnd> {
    const { order = "newest", after, within = EVERY_SEQUENCE } = query;
    const { above, below } = after === undefined ? within : behind(within, after, order);
    const matcher = new TaskMatcher(query, this.#seals);
    const tasks: IndexedTask[] = [];
    for (const [i, state] of (await this.#store.stored(ids)).entries()) {
      if (state === null) continue;
      const { sequence } = new StateHead(state);
      if (sequence > above && sequence < below) {
        tasks.push({ id: ids[i] ?? "", sequence });
      }
    }
    tasks.sort((a, b) => (order === "newest" ? b.sequence - a.sequence : a.sequence - b.sequence));
    const judged = await this.#judge(tasks, matcher);
    const { seen } = show(judged, visit);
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

  /** The candidates for the filter's key, unless the sets of `sourcesOf` contain them all. */
  async #ofKey({
    idempotencyKey,
    uniqueKey,
    queues = [],
    types = [],
  }: TaskFilter): Promise<string[] | undefined> {
    const redis = this.#redis;
    if (idempotencyKey !== undefined) {
      const names = [
        idempotencyKey,
        ...queues.map((queue) =>
          scopedKey({ keyScope: KeyScope.QUEUE, queue, type: "" }, idempotencyKey),
        ),
        ...types.map((type) =>
          scopedKey({ keyScope: KeyScope.TYPE, queue: "", type }, idempotencyKey),
        ),
      ];
      const values = await callRedis(() =>
        redis.mgetBuffer(names.map((name) => this.#keys.idempotent(name))),
      );
      return [
        ...new Set(values.flatMap((value) => (value ? asText(readPackedSequence(value)[1]) : []))),
      ];
    }
    if (uniqueKey === undefined) return undefined;
    // An unfinished task that an earlier release stored is not in the index yet.
    const index = this.#keys.keyed("unique", uniqueKey);
    const holder = await callRedis(() => redis.get(this.#keys.unique(uniqueKey)));
    if (holder === null || (await callRedis(() => redis.zscore(index, holder))) !== null)
      return undefined;
    return [holder, ...(await callRedis(() => redis.zrange(index, -MAX_STEP, "-1")))];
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

/** @returns how many tasks were visited or skipped, and whether the visitor wants no more */
function show(tasks: readonly FoundTask[], visit: Visitor): { seen: number; isFull: boolean } {
  const last = tasks.findIndex(({ id, state }) => state !== undefined && !visit(id, state));
  return { seen: last < 0 ? tasks.length : last + 1, isFull: last >= 0 };
}

// Which sets hold the tasks that a filter asks for.

/** One that has completed has no error: nobody looks for one among those. */
const MAY_HAVE_ERROR: readonly TaskStatus[] = [
  TaskStatus.SCHEDULED,
  TaskStatus.PENDING,
  TaskStatus.RUNNING,
  TaskStatus.DEAD,
  TaskStatus.CANCELLED,
];

/** Keys of sets by sequence; none where no task can match. */
export async function sourcesOf(
  redis: Redis,
  keys: RedisKeys,
  {
    statuses = [],
    queues = [],
    error = "",
    errorGroup = "",
    parent,
    uniqueKey,
    debounceKey,
  }: TaskFilter,
): Promise<readonly string[]> {
  if (uniqueKey !== undefined) return [keys.keyed("unique", uniqueKey)];
  if (debounceKey !== undefined) return [keys.keyed("debounce", debounceKey)];
  if (parent !== undefined) return [keys.children(parent)];
  if (statuses.length === 0 && errorGroup !== "") return [keys.dead];
  if (statuses.length === 0 && error === "") return [keys.all];
  const asked = statuses.length === 0 ? MAY_HAVE_ERROR : [...new Set(statuses)];
  const lanes = asked.includes(TaskStatus.PENDING) ? await lanesOf(redis, keys, queues) : [];
  return [...lanes, ...asked.flatMap((status) => setsOf(keys, status))];
}

function setsOf(keys: RedisKeys, status: TaskStatus): readonly string[] {
  switch (status) {
    case TaskStatus.SCHEDULED:
      return [keys.scheduled];
    case TaskStatus.RUNNING:
      return [keys.running];
    case TaskStatus.COMPLETED:
      return [keys.completed];
    case TaskStatus.DEAD:
      return [keys.dead];
    case TaskStatus.CANCELLED:
      return [keys.cancelled];
    case TaskStatus.UNSPECIFIED:
    case TaskStatus.PENDING:
    case TaskStatus.FAILED:
    case TaskStatus.UNRECOGNIZED:
      return [];
  }
}

/** The sets of pending tasks are one for each lane. */
async function lanesOf(
  redis: Redis,
  keys: RedisKeys,
  queues: readonly string[],
): Promise<readonly string[]> {
  if (queues.length > 0) {
    const priorities = Array.from({ length: MAX_PRIORITY + 1 }, (_, priority) => priority);
    return queues.flatMap((queue) =>
      priorities.map((priority) => keys.lane(laneName(queue, priority))),
    );
  }
  const names = await callRedis(() => redis.zrange(keys.lanes, 0, "-1"));
  return names.map((name) => keys.lane(name));
}

// From times to places in the order of submission: a search by time looks at the tasks of that time alone.

/** Tasks looked at in one step: 5 steps find a place among a million. */
const PROBES = 15;
/** What is nearer than so many tasks is near enough: whoever walks them looks at their times. */
const NEAR = 64;
/** A task may stand behind one that was submitted a little later, as where a key had to be looked up. */
const SLACK_MS = 10_000;

export interface SubmissionTimes {
  /** At this time or later, milliseconds since the epoch. */
  readonly fromMs?: number | undefined;
  /** Before this time. */
  readonly toMs?: number | undefined;
}

interface Reading {
  readonly redis: Redis;
  readonly keys: RedisKeys;
  readonly store: TaskStore;
}

/** Every task of these times is in the range; some others may be. */
async function sequencesOf(
  reading: Reading,
  { fromMs, toMs }: SubmissionTimes,
): Promise<SequenceRange> {
  if (fromMs === undefined && toMs === undefined) return EVERY_SEQUENCE;
  const count = await callRedis(() => reading.redis.zcard(reading.keys.all));
  const [first, last] = await Promise.all([
    fromMs === undefined ? EVERY_SEQUENCE : placeOf(reading, fromMs - SLACK_MS, count),
    toMs === undefined ? EVERY_SEQUENCE : placeOf(reading, toMs + SLACK_MS, count),
  ]);
  return { above: first.above, below: last.below };
}

/**
 * Two sequences between which the tasks of before a time meet those of after it. What was once read of a
 * task holds, though ranks move as tasks come and go.
 */
async function placeOf(reading: Reading, atMs: number, count: number): Promise<SequenceRange> {
  let { above, below } = EVERY_SEQUENCE;
  let [low, high] = [0, count];
  while (high - low > NEAR) {
    const stride = (high - low) / (PROBES + 1);
    const start = low;
    const ranks = Array.from({ length: PROBES }, (_, i) => Math.floor(start + stride * (i + 1)));
    const times = await timesAt(reading, ranks);
    for (const { rank, sequence, createdAtMs } of times) {
      if (createdAtMs < atMs) {
        low = Math.max(low, rank);
        above = Math.max(above, sequence);
      } else if (rank < high) {
        high = rank;
        below = Math.min(below, sequence);
      }
    }
    // None of them is there any more: begin with what is known.
    if (times.length === 0) break;
  }
  return { above, below };
}

async function timesAt(
  { redis, keys, store }: Reading,
  ranks: readonly number[],
): Promise<{ rank: number; sequence: number; createdAtMs: number }[]> {
  const found = (await runPipeline(redis, (pipeline) => {
    for (const rank of ranks) pipeline.zrange(keys.all, rank, String(rank));
  })) as string[][];
  const states = await store.states(found.flat());
  return ranks.flatMap((rank, i) => {
    const state = states.get(found[i]?.[0] ?? "");
    if (state === undefined) return [];
    return [{ rank, sequence: state.sequence, createdAtMs: definitionOf(state).createdAtMs }];
  });
}
