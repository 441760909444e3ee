// Loads the tasks that match a filter incrementally as the user scrolls. At the top of the list, it follows the
// mesh live. Further down, it refreshes the visible rows in place.
import { signal } from "@preact/signals";
import type { TaskPage } from "../../../contract/resources/responses.js";
import type { TaskJson } from "../../../contract/resources/task.js";

/** Rows per page, about eight screens. */
const PAGE = 200;
/** Rows to preload beyond the visible ones. */
const AHEAD = 120;
/** Minimum interval between refreshes. A slow search waits `PAUSE_PER_SEARCH` times its own duration. */
const PAUSE_MS = 1_000;
const PAUSE_PER_SEARCH = 5;

export type Order = "newest" | "oldest";

export interface PageQuery {
  /** Overrides the filter's upper time limit. */
  readonly to?: string;
  readonly cursor?: string;
  readonly limit: number;
}

/** Fetches a page of results. Rejects with a user-facing Error. */
export type Ask = (query: PageQuery, signal: AbortSignal) => Promise<TaskPage>;

export interface SearchState {
  readonly rows: readonly TaskJson[];
  readonly isSearching: boolean;
  /** Number of tasks scanned. */
  readonly searched: number;
  /** Whether all matching rows are loaded. */
  readonly isWhole: boolean;
  readonly problem: string | null;
}

export const NOTHING_YET: SearchState = {
  rows: [],
  isSearching: true,
  searched: 0,
  isWhole: false,
  problem: null,
};

export class TaskSearch {
  readonly state = signal<SearchState>(NOTHING_YET);
  readonly #ask: Ask;
  readonly #order: Order;
  readonly #ended = new AbortController();
  /** Maps a row's ID to the cursor of the page that starts with it. */
  readonly #cursors = new Map<string, string>();
  #nextCursor: string | null = null;
  #seen = { first: 0, end: 0 };
  #isBusy = false;
  #isOld = false;
  #isUrgent = false;
  #notBeforeMs = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(ask: Ask, order: Order) {
    this.#ask = ask;
    this.#order = order;
  }

  /** Schedules a refresh. Called on first display and whenever the mesh changes. */
  changed(): void {
    this.#isOld = true;
    this.#goOn();
  }

  end(): void {
    clearTimeout(this.#timer);
    this.#ended.abort();
  }

  /** Sets the range of visible rows. */
  seen(first: number, end: number): void {
    this.#seen = { first, end };
    this.#goOn();
  }

  /** Refreshes immediately, after this page has changed tasks. */
  again(): void {
    this.#isOld = true;
    this.#isUrgent = true;
    this.#goOn();
  }

  #goOn(): void {
    if (this.#isBusy || this.#ended.signal.aborted) return;
    const { rows, isWhole, problem } = this.state.peek();
    const wantsMore = !isWhole && rows.length < this.#seen.end + AHEAD;
    const waitMs = this.#isUrgent ? 0 : this.#notBeforeMs - performance.now();
    const isDue = this.#isOld && waitMs <= 0;
    clearTimeout(this.#timer);
    // A failed load is retried when the mesh changes.
    if (wantsMore && (problem === null || isDue)) void this.#do(() => this.#more());
    else if (isDue) void this.#do(() => this.#lookAgain());
    else if (this.#isOld) this.#timer = setTimeout(() => this.#goOn(), waitMs);
  }

  async #do(job: () => Promise<void>): Promise<void> {
    this.#isBusy = true;
    this.#isOld = false;
    this.#isUrgent = false;
    const beganMs = performance.now();
    try {
      await job();
      this.#change({ problem: null });
    } catch (error) {
      if (this.#ended.signal.aborted) return;
      this.#change({ problem: error instanceof Error ? error.message : String(error) });
    }
    const nowMs = performance.now();
    this.#notBeforeMs = nowMs + Math.max(PAUSE_MS, PAUSE_PER_SEARCH * (nowMs - beganMs));
    this.#isBusy = false;
    this.#change({ isSearching: false });
    this.#goOn();
  }

  /**
   * Loads more rows. Each response is shown immediately, because a search with few matches takes many calls.
   */
  async #more(): Promise<void> {
    this.#change({ isSearching: true });
    const wanted = this.state.peek().rows.length + PAGE;
    do {
      const cursor = this.#nextCursor;
      const page = await this.#page(cursor);
      const [first] = page.tasks;
      if (first !== undefined && cursor !== null) this.#cursors.set(first.id, cursor);
      this.#nextCursor = page.nextCursor;
      const { rows, searched } = this.state.peek();
      this.#change({
        rows: joined(rows, page.tasks),
        searched: searched + page.searched,
        isWhole: page.nextCursor === null,
      });
    } while (this.#nextCursor !== null && this.state.peek().rows.length < wanted);
  }

  #lookAgain(): Promise<void> {
    return this.#seen.first === 0 ? this.#lookAtTop() : this.#lookAtSeen();
  }

  /** Reloads the first page. Later pages are dropped, and reloaded when they become visible. */
  async #lookAtTop(): Promise<void> {
    const { rows, nextCursor, searched } = await this.#walk(null, PAGE);
    // The user has scrolled in the meantime, so keep the visible rows.
    if (this.#seen.first > 0) return;
    this.#cursors.clear();
    this.#nextCursor = nextCursor;
    this.#change({ rows, searched, isWhole: nextCursor === null });
  }

  /** Refreshes the visible rows in place. */
  async #lookAtSeen(): Promise<void> {
    const { rows } = this.state.peek();
    let start = Math.min(this.#seen.first, rows.length - 1);
    while (start > 0 && !this.#cursors.has(rows[start]?.id ?? "")) start -= 1;
    const first = rows[start];
    if (first === undefined) return;
    const cursor = this.#cursors.get(first.id) ?? null;
    // Pin the upper time limit, so that newer tasks do not push these rows away.
    const isHeld = cursor === null && this.#order === "newest";
    const to = new Date(Date.parse(first.createdAt) + 1).toISOString();
    const wanted = this.#seen.end - start;
    const fresh = (await this.#walk(cursor, wanted, isHeld ? to : undefined)).rows;
    const known = new Map(rows.map(({ id }, at) => [id, at]));
    const last = fresh.findLast(({ id }) => known.has(id));
    const end = last === undefined ? start + wanted : (known.get(last.id) ?? start) + 1;
    if (cursor !== null && fresh[0] !== undefined) this.#cursors.set(fresh[0].id, cursor);
    this.#change({ rows: joined(joined(rows.slice(0, start), fresh), rows.slice(end)) });
  }

  async #walk(
    from: string | null,
    wanted: number,
    to?: string,
  ): Promise<{ rows: readonly TaskJson[]; nextCursor: string | null; searched: number }> {
    let rows: readonly TaskJson[] = [];
    let [nextCursor, searched] = [from, 0];
    do {
      const page = await this.#page(nextCursor, to);
      rows = joined(rows, page.tasks);
      nextCursor = page.nextCursor;
      searched += page.searched;
    } while (nextCursor !== null && rows.length < wanted);
    return { rows, nextCursor, searched };
  }

  #page(cursor: string | null, to?: string): Promise<TaskPage> {
    const from = { ...(to === undefined ? {} : { to }), ...(cursor === null ? {} : { cursor }) };
    return this.#ask({ ...from, limit: PAGE }, this.#ended.signal);
  }

  #change(change: Partial<SearchState>): void {
    this.state.value = { ...this.state.peek(), ...change };
  }
}

/** Appends `more` to `rows` without duplicates, which occur if tasks move between fetches. */
function joined(rows: readonly TaskJson[], more: readonly TaskJson[]): readonly TaskJson[] {
  const ids = new Set(rows.map(({ id }) => id));
  return [...rows, ...more.filter(({ id }) => !ids.has(id))];
}
