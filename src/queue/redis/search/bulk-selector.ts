// Selects the pages of a bulk action. Independent tasks come directly from a scan, newest first. A page with
// related tasks starts a plan, which orders the tasks of many pages.
import { createHash, randomInt } from "node:crypto";
import type { TaskStatus } from "../../../gen/mesh/v1/task.js";
import { StateView } from "../records/state-view.js";
import { type BulkCursor, decodeBulkCursor, encodeBulkCursor } from "./bulk-cursor.js";
import { cancelOrder, retryOrder } from "./bulk-order.js";
import { RelativesReader } from "./bulk-relatives.js";
import { rangeAfter, type Order, type SequenceRange } from "./sequence-index.js";
import type { TaskFilter } from "./task-filter.js";
import type { IdPage } from "./task-list.js";
import { type Visitor, TaskSearch, type SearchQuery } from "./task-search.js";
import { Keyspace } from "../keyspace.js";

/** A plan covers at most `tasks` matching tasks, and scans at most `searched` tasks to find them. */
export const PLAN_LIMITS = { tasks: 20_000, searched: 200_000 };
const MAX_PLANS = 16;

export interface BulkQuery {
  readonly action: "cancel" | "retry" | "drop";
  readonly filter: TaskFilter & { readonly statuses: readonly TaskStatus[] };
  readonly withDescendants: boolean;
  readonly limit: number;
  /** Empty for the first page. */
  readonly cursor: string;
  /** Log time. */
  readonly nowMs: number;
  /** Time limit for the scan for independent tasks. */
  readonly waitLimitMs: number;
  readonly isOrdered: (queue: string) => boolean;
}

interface Plan {
  readonly ids: readonly string[];
  /** The range left after this plan, if any. */
  readonly rest: SequenceRange | undefined;
}

type ScanLimits = Pick<SearchQuery, "waitLimitMs" | "maxSearched"> & { readonly order: Order };

export class BulkSelector extends Keyspace {
  readonly #search = new TaskSearch(this);
  /** Least recently used first. */
  readonly #plans = new Map<string, Plan>();

  /**
   * Returns the next page, assuming that the previous one was applied.
   * @throws InvalidCursor, RedisUnavailable
   */
  async page(query: BulkQuery): Promise<IdPage> {
    const cursor = decodeBulkCursor(query.cursor, query.nowMs);
    const cachedPlan = cursor.plan && this.#plans.get(planKey(query, cursor.plan.id));
    if (cachedPlan !== undefined) return this.#pageOf(cachedPlan, query, cursor);

    const matches: { id: string; sequence: number; needsOrdering: boolean }[] = [];
    const limits = { order: "newest", waitLimitMs: query.waitLimitMs } as const;
    const rest = await this.#scan(query, cursor, limits, (id, stored) => {
      const view = new StateView(stored);
      const needsOrdering = mayNeedOrdering(view, query);
      return (
        matches.push({ id, sequence: view.sequence, needsOrdering }) < query.limit && !needsOrdering
      );
    });
    const { startedAtMs } = cursor;
    const [newest] = matches;
    // A single task needs no ordering, and it may have many relatives to read.
    const needsPlan = matches.at(-1)?.needsOrdering === true && query.filter.ids?.length !== 1;
    if (newest === undefined || !needsPlan) {
      const nextCursor = rest && encodeBulkCursor({ range: rest, startedAtMs });
      return { ids: matches.map(({ id }) => id), nextCursor };
    }
    const pinned = { range: { ...cursor.range, below: newest.sequence + 1 }, startedAtMs };
    return this.#pageOf(await this.#plan(query, pinned), query, pinned);
  }

  async #plan(query: BulkQuery, cursor: BulkCursor): Promise<Plan> {
    const { action, withDescendants, isOrdered } = query;
    const relatives = new RelativesReader(this.#search, isOrdered);
    // Failed tasks have no index by key, so consecutive plans of a retry must start with the oldest tasks.
    const order = action === "retry" ? "oldest" : "newest";
    const limits = { order, waitLimitMs: Infinity, maxSearched: PLAN_LIMITS.searched } as const;
    let count = 0;
    const rest = await this.#scan(query, cursor, limits, (id, stored) => {
      relatives.add(id, stored, true);
      return (count += 1) < PLAN_LIMITS.tasks;
    });
    const tasks = await relatives.read({
      followsWaiters: action === "cancel",
      followsChildren: action === "cancel" ? withDescendants : rest !== undefined,
      select: (ids) => this.#selectAmong(ids, query, rest && { ...cursor, range: rest }),
    });
    const ids = action === "cancel" ? cancelOrder(tasks, withDescendants) : retryOrder(tasks);
    return { ids, rest };
  }

  async #pageOf(plan: Plan, query: BulkQuery, cursor: BulkCursor): Promise<IdPage> {
    const { id = randomInt(1, 2 ** 48), offset = 0 } = cursor.plan ?? {};
    const end = offset + query.limit;
    const planned = plan.ids.slice(offset, end);
    const states = await this.#search.encodedStates(planned);
    const ids = planned.filter((_, i) => {
      const stored = states[i];
      if (!stored || hasFinishedSince(stored, cursor.startedAtMs)) return false;
      return query.filter.statuses.includes(new StateView(stored).status);
    });
    const key = planKey(query, id);
    this.#plans.delete(key);
    if (end >= plan.ids.length) {
      const { startedAtMs } = cursor;
      return { ids, nextCursor: plan.rest && encodeBulkCursor({ range: plan.rest, startedAtMs }) };
    }
    this.#plans.set(key, plan);
    const [oldest = ""] = this.#plans.keys();
    if (this.#plans.size > MAX_PLANS) this.#plans.delete(oldest);
    return { ids, nextCursor: encodeBulkCursor({ ...cursor, plan: { id, offset: end } }) };
  }

  async #selectAmong(
    candidates: readonly string[],
    query: BulkQuery,
    cursor: BulkCursor | undefined,
  ): Promise<ReadonlySet<string>> {
    const selected = new Set<string>();
    const requestedIds = new Set(query.filter.ids);
    const ids = candidates.filter((id) => requestedIds.size === 0 || requestedIds.has(id));
    if (cursor === undefined || ids.length === 0) return selected;
    const restrictedQuery = { ...query, filter: { ...query.filter, ids } };
    const limits = { order: "newest", waitLimitMs: Infinity } as const;
    await this.#scan(restrictedQuery, cursor, limits, (id) => selected.add(id).size > 0);
    return selected;
  }

  /**
   * Visits the selected tasks in the cursor's range.
   * @returns the rest of the range, if any
   */
  async #scan(
    { filter }: BulkQuery,
    { range, startedAtMs }: BulkCursor,
    limits: ScanLimits,
    visit: Visitor,
  ): Promise<SequenceRange | undefined> {
    const { order } = limits;
    const { next } = await this.#search.scan(
      { ...filter, ...limits, within: range },
      (id, stored) => hasFinishedSince(stored, startedAtMs) || visit(id, stored),
    );
    return next === undefined ? undefined : rangeAfter(range, next, order);
  }
}

/** Whether a task that the scan has not reached may have to be changed before this one. */
function mayNeedOrdering(view: StateView, { action, isOrdered }: BulkQuery): boolean {
  if (action === "drop") return false;
  if (isOrdered(view.queue) && view.concurrencyKey !== undefined) return true;
  const { parent, adopters = [], isAwaited, children } = view.options;
  if (action === "retry") return children !== undefined || view.hasDependencies;
  return (
    parent !== undefined || adopters.length > 0 || isAwaited === true || children !== undefined
  );
}

function hasFinishedSince(stored: Buffer, atMs: number): boolean {
  return new StateView(stored).finishedAtMs > atMs;
}

/** Includes the selection, so that a cursor cannot reach tasks outside the caller's filter. */
function planKey({ action, filter, withDescendants }: BulkQuery, id: number): string {
  const text = JSON.stringify([id, action, filter, withDescendants]);
  return createHash("sha256").update(text).digest("base64");
}
