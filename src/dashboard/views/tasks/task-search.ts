// The tasks that a filter finds, loaded as far as they are looked at. At the top of the list it is kept as the
// mesh has it; further down the rows that are seen are, and nothing moves them away.
import { signal } from "@preact/signals";
import type { TaskPage } from "../../../contract/resources/responses.js";
import type { TaskJson } from "../../../contract/resources/task.js";

/** Rows of one step, some eight screens of them. */
const PAGE = 200;
/** Loaded before they are seen. */
const AHEAD = 120;
/** Between two looks at the same rows, in ms; a search that takes long is repeated after so many times that. */
const PAUSE_MS = 1_000;
const PAUSE_PER_SEARCH = 5;

export type Order = "newest" | "oldest";

export interface PageQuery {
  /** Lets the search begin at a time, in place of its filter's own. */
  readonly to?: string;
  readonly cursor?: string;
  readonly limit: number;
}

/** Asks for a page of the tasks that are searched for. Rejects with an Error in words for people. */
export type Ask = (query: PageQuery, signal: AbortSignal) => Promise<TaskPage>;

export interface SearchState {
  readonly rows: readonly TaskJson[];
  readonly isSearching: boolean;
  /** Tasks that were looked through. */
  readonly searched: number;
  /** Whether there are no others behind the rows. */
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
  /** By the id of a row: the cursor that gives the rows from it on. */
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

  /** The mesh has changed, or is looked at for the first time. */
  changed(): void {
    this.#isOld = true;
    this.#goOn();
  }

  end(): void {
    clearTimeout(this.#timer);
    this.#ended.abort();
  }

  /** Tells which rows are looked at. */
  seen(first: number, end: number): void {
    this.#seen = { first, end };
    this.#goOn();
  }

  /** Looks again at once: tasks were changed from here. */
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
    // What was refused is tried again when the mesh has changed.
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

  /** Adds the next rows, those of each answer at once: where few match, a search takes many. */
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

  /** The list from its beginning; what was loaded behind that is loaded again when it is looked at. */
  async #lookAtTop(): Promise<void> {
    const { rows, nextCursor, searched } = await this.#walk(null, PAGE);
    // Somebody has scrolled on meanwhile: what is looked at stays.
    if (this.#seen.first > 0) return;
    this.#cursors.clear();
    this.#nextCursor = nextCursor;
    this.#change({ rows, searched, isWhole: nextCursor === null });
  }

  /** The rows that are seen, in their place. */
  async #lookAtSeen(): Promise<void> {
    const { rows } = this.state.peek();
    let start = Math.min(this.#seen.first, rows.length - 1);
    while (start > 0 && !this.#cursors.has(rows[start]?.id ?? "")) start -= 1;
    const first = rows[start];
    if (first === undefined) return;
    const cursor = this.#cursors.get(first.id) ?? null;
    // What was submitted since does not push them away.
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

/** `more` behind `rows`, without those that are there already: tasks may change their place between two looks. */
function joined(rows: readonly TaskJson[], more: readonly TaskJson[]): readonly TaskJson[] {
  const ids = new Set(rows.map(({ id }) => id));
  return [...rows, ...more.filter(({ id }) => !ids.has(id))];
}
