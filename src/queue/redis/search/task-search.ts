// Scans tasks in submission order for matches, within a time limit. The caller can continue from where a scan
// stopped.
import { KeyScope, TaskStatus } from "../../../gen/mesh/v1/task.js";
import { scopedKey } from "../../state/definition-rules.js";
import { MAX_PRIORITY } from "../../../contract/input/define-task.js";
import { readAll, readOne } from "../checked-reads.js";
import { laneName } from "../keys.js";
import type { Keyspace } from "../keyspace.js";
import { definitionOf } from "../records/run-state.js";
import { StateView } from "../records/state-view.js";
import { TaskStore } from "../task-store.js";
import {
  rangeAfter,
  readMerged,
  withTasks,
  type IndexedTask,
  type Order,
  type SequenceRange,
  FULL_RANGE,
  type IndexStep,
} from "./sequence-index.js";
import { type TaskFilter, TaskMatcher } from "./task-filter.js";
import { listedTasksWithKeys } from "../listed-key-reader.js";
import { unindexedKeyCandidates } from "../old-redis.js";

/**
 * The number of tasks in the first step, and the maximum in any step. The node and Redis serve other requests
 * between steps.
 */
const FIRST_STEP_TASKS = 64;
const MAX_STEP_TASKS = 1_000;

export interface SearchQuery extends TaskFilter {
  /** Order of submission. Default: newest first. */
  readonly order?: Order | undefined;
  /** Sequence to continue after. Undefined starts at the beginning. */
  readonly after?: number | undefined;
  /** Only tasks with these sequences. */
  readonly within?: SequenceRange | undefined;
  /** No further step begins after this time has elapsed. */
  readonly waitLimitMs: number;
  /** No further step begins after this many tasks. */
  readonly maxSearched?: number | undefined;
}

/**
 * Receives each matching task and its stored state, in the requested order.
 * @returns whether to continue
 */
export type Visitor = (id: string, state: Buffer) => boolean;

export interface SearchResult {
  /** Sequence to continue after. Undefined if no tasks are left. */
  readonly next: number | undefined;
  /** Number of tasks scanned. */
  readonly searched: number;
}

interface CheckedTask extends IndexedTask {
  /** Undefined if the task does not match. */
  readonly state: Buffer | undefined;
}

/** The tasks that may match a query. */
interface Candidates {
  readonly within: SequenceRange;
  readonly firstCount: number;
  readonly read: (range: SequenceRange, count: number) => IndexStep | Promise<IndexStep>;
}

export class TaskSearch extends TaskStore {
  /** Passes the stored state of each matching task to a visitor. */
  async scan(query: SearchQuery, visit: Visitor): Promise<SearchResult> {
    const { order = "newest", after, maxSearched = Infinity } = query;
    const { within, firstCount, read } = await this.#candidatesOf(query, order);
    const matcher = new TaskMatcher(query, this.keyring);
    const deadlineMs = performance.now() + query.waitLimitMs;
    let range = after === undefined ? within : rangeAfter(within, after, order);
    let searched = 0;
    // The first step suffices if most tasks match. Otherwise the steps grow.
    for (let count = firstCount; ; count = Math.min(MAX_STEP_TASKS, count * 4)) {
      const { tasks, isExhausted } = await read(range, count);
      const checked = await this.#matchTasks(tasks, matcher);
      const stoppedAt = checked.findIndex(
        ({ id, state }) => state !== undefined && !visit(id, state),
      );
      const visitedCount = stoppedAt < 0 ? checked.length : stoppedAt + 1;
      searched += visitedCount;
      const last = checked[visitedCount - 1]?.sequence;
      const isEnd = isExhausted && visitedCount === tasks.length;
      if (isEnd || last === undefined) return { next: undefined, searched };
      const isBudgetExhausted = searched >= maxSearched || performance.now() >= deadlineMs;
      if (stoppedAt >= 0 || isBudgetExhausted) return { next: last, searched };
      range = rangeAfter(range, last, order);
    }
  }

  async #candidatesOf(query: SearchQuery, order: Order): Promise<Candidates> {
    const { ids = [], within = FULL_RANGE, uniqueKey } = query;
    const found = await listedTasksWithKeys(this, uniqueKey === undefined ? [] : [uniqueKey]);
    const listed = found.map(({ id, state }) => ({ id, sequence: state.sequence }));
    const keyed = (await this.#keyCandidates(query, listed))?.filter(
      (id) => ids.length === 0 || ids.includes(id),
    );
    if (keyed !== undefined || ids.length > 0)
      return {
        within,
        firstCount: MAX_STEP_TASKS,
        read: await this.#readerOf(keyed ?? ids, order),
      };
    const [sources, { above, below }] = await Promise.all([
      sourcesOf(this, query),
      // A task is submitted before it finishes.
      sequenceRangeOf(this, { ...query, toMs: query.toMs ?? query.finishedToMs }),
    ]);
    return {
      within: { above: Math.max(above, within.above), below: Math.min(below, within.below) },
      firstCount: FIRST_STEP_TASKS,
      read: async (range, count) =>
        withTasks(await readMerged(this, sources, range, order, count), listed, range, order),
    };
  }

  /** Reads only the given tasks. */
  async #readerOf(ids: readonly string[], order: Order): Promise<Candidates["read"]> {
    const states = await this.encodedStates(ids);
    const tasks = ids
      .flatMap((id, i) => (states[i] ? { id, sequence: new StateView(states[i]).sequence } : []))
      .sort((a, b) => (order === "newest" ? b.sequence - a.sequence : a.sequence - b.sequence));
    return ({ above, below }, count) => {
      const rest = tasks.filter(({ sequence }) => sequence > above && sequence < below);
      return { tasks: rest.slice(0, count), isExhausted: rest.length <= count };
    };
  }

  /**
   * Matches the tasks against the filter. If their data is too large for one read, returns only the first ones
   * and leaves the rest to the next step.
   */
  async #matchTasks(tasks: readonly IndexedTask[], matcher: TaskMatcher): Promise<CheckedTask[]> {
    const states = await this.encodedStates(tasks.map(({ id }) => id));
    const matches = states.map((state) => (state === null ? "no" : matcher.match(state)));
    const separateDataIds = tasks.filter((_, i) => matches[i] === "by-data").map(({ id }) => id);
    const data = await this.firstData(separateDataIds);
    const checked: CheckedTask[] = [];
    for (const [i, task] of tasks.entries()) {
      let isMatch = matches[i] === "yes";
      if (matches[i] === "by-data") {
        const text = data.get(task.id)?.toString();
        const state = states[i];
        if (text === undefined || !state) break;
        isMatch = matcher.match(state, text) === "yes";
      }
      checked.push({ ...task, state: isMatch ? (states[i] ?? undefined) : undefined });
    }
    return checked;
  }

  /** The candidates for the filter's key, unless `listed` and the sets of `sourcesOf` contain them all. */
  async #keyCandidates(
    filter: TaskFilter,
    listed: readonly IndexedTask[],
  ): Promise<string[] | undefined> {
    const { idempotencyKey: key, uniqueKey, queues = [], types = [] } = filter;
    if (key === undefined) {
      if (uniqueKey === undefined) return undefined;
      return (await unindexedKeyCandidates(this, uniqueKey))?.concat(listed.map(({ id }) => id));
    }
    const names = [
      key,
      ...queues.map((queue) => scopedKey({ keyScope: KeyScope.QUEUE, queue, type: "" }, key)),
      ...(types.length > 0 ? types : this.knownTypes()).map((type) =>
        scopedKey({ keyScope: KeyScope.TYPE, queue: "", type }, key),
      ),
    ];
    // A search also finds the task of a key that has expired.
    return [...new Set((await this.idempotent(names, 0)).values())];
  }
}

// Selects the sets that hold the candidates for a filter.

/** Completed tasks have no error, so an error search skips them. */
const MAY_HAVE_ERROR: readonly TaskStatus[] = [
  TaskStatus.SCHEDULED,
  TaskStatus.PENDING,
  TaskStatus.RUNNING,
  TaskStatus.DEAD,
  TaskStatus.CANCELLED,
];

/** Keys of sets ordered by sequence. Empty if no task can match. */
export async function sourcesOf(keyspace: Keyspace, filter: TaskFilter): Promise<string[]> {
  const { keys } = keyspace;
  const { statuses = [], error = "", errorGroup = "", parent, uniqueKey, debounceKey } = filter;
  if (uniqueKey !== undefined) return [keys.keyed("unique", uniqueKey)];
  if (debounceKey !== undefined) return [keys.keyed("debounce", debounceKey)];
  if (parent !== undefined) return [keys.children(parent)];
  if (filter.waitingFor?.length) return [keys.scheduled];
  if (statuses.length === 0 && errorGroup !== "") return [keys.dead];
  if (statuses.length === 0 && error === "")
    return (filter.finishedFromMs ?? filter.finishedToMs) === undefined
      ? [keys.all]
      : [keys.completed, keys.dead, keys.cancelled];
  const wantedStatuses = statuses.length === 0 ? MAY_HAVE_ERROR : [...new Set(statuses)];
  const lanes = wantedStatuses.includes(TaskStatus.PENDING) ? await lanesOf(keyspace, filter) : [];
  const sets = new Map([
    [TaskStatus.SCHEDULED, keys.scheduled],
    [TaskStatus.RUNNING, keys.running],
    [TaskStatus.COMPLETED, keys.completed],
    [TaskStatus.DEAD, keys.dead],
    [TaskStatus.CANCELLED, keys.cancelled],
  ]);
  return [...lanes, ...wantedStatuses.flatMap((status) => sets.get(status) ?? [])];
}

/** Pending tasks have one set per lane. */
async function lanesOf(keyspace: Keyspace, { queues = [] }: TaskFilter): Promise<string[]> {
  const { keys } = keyspace;
  if (queues.length > 0) {
    const priorities = Array.from({ length: MAX_PRIORITY + 1 }, (_, priority) => priority);
    return [...new Set(queues)].flatMap((queue) =>
      priorities.map((priority) => keys.lane(laneName(queue, priority))),
    );
  }
  const names = await readOne<string[]>(keyspace, "ZRANGE", keys.lanes, 0, -1);
  return names.map((name) => keys.lane(name));
}

// Maps submission times to sequences, so that a search by time scans only the tasks of that period.

/** Tasks probed per step. Five steps find a position among a million tasks. */
const PROBES = 15;
/** The search stops within this many tasks, because the scan checks each task's time anyway. */
const PRECISION_TASKS = 64;
/** A task may be sequenced after one submitted slightly later, for example if its key had to be looked up. */
const SLACK_MS = 10_000;

/** The range contains every task of the period, and possibly others. */
async function sequenceRangeOf(
  store: TaskStore,
  { fromMs, toMs }: TaskFilter,
): Promise<SequenceRange> {
  if (fromMs === undefined && toMs === undefined) return FULL_RANGE;
  const count = await readOne<number>(store, "ZCARD", store.keys.all);
  const [first, last] = await Promise.all([
    fromMs === undefined ? FULL_RANGE : bracketTime(store, fromMs - SLACK_MS, count),
    toMs === undefined ? FULL_RANGE : bracketTime(store, toMs + SLACK_MS, count),
  ]);
  return { above: first.above, below: last.below };
}

/**
 * Two sequences that bracket a submission time. Ranks shift as tasks are added and removed, but a task's
 * sequence and time stay valid once read.
 */
async function bracketTime(store: TaskStore, atMs: number, count: number): Promise<SequenceRange> {
  let { above, below } = FULL_RANGE;
  let [low, high] = [0, count];
  while (high - low > PRECISION_TASKS) {
    const stride = (high - low) / (PROBES + 1);
    const start = low;
    const ranks = Array.from({ length: PROBES }, (_, i) => Math.floor(start + stride * (i + 1)));
    const times = await timesAt(store, ranks);
    for (const { rank, sequence, createdAtMs } of times) {
      if (createdAtMs < atMs) {
        low = Math.max(low, rank);
        above = Math.max(above, sequence);
      } else if (rank < high) {
        high = rank;
        below = Math.min(below, sequence);
      }
    }
    // All probed tasks were removed, so use the bounds found so far.
    if (times.length === 0) break;
  }
  return { above, below };
}

async function timesAt(
  store: TaskStore,
  ranks: readonly number[],
): Promise<{ rank: number; sequence: number; createdAtMs: number }[]> {
  const idsByRank = await readAll<string[]>(
    store,
    ranks.map((rank) => ["ZRANGE", store.keys.all, rank, rank]),
  );
  const states = await store.getStates(idsByRank.flat());
  return ranks.flatMap((rank, i) => {
    const state = states.get(idsByRank[i]?.[0] ?? "");
    if (state === undefined) return [];
    return [{ rank, sequence: state.sequence, createdAtMs: definitionOf(state).createdAtMs }];
  });
}
