// Carries counts from the log to the history, exactly once. Every node cuts the log into the same frames, one
// per step and term, and holds them until Redis has them. A new or restarted leader therefore continues where
// the last one stopped.
import { Frame, SERIES } from "./history-frame.js";
import type { HistoryStore } from "./history-store.js";
import { MAX_COUNTED_QUEUES } from "./tally-table.js";
import { STEP_MS, type TaskDepth } from "./task-series.js";
import type { TaskDepths, TaskStatistics } from "./task-statistics.js";

/** While Redis is unavailable, the oldest frames beyond this size are dropped. */
const MAX_UNSAVED_CELLS = 30_000;
/** A write ends with the frame that reaches this size. */
const WRITE_CELLS = 1_000;

export class HistoryRecorder {
  readonly #statistics: TaskStatistics;
  readonly #store: HistoryStore;
  #open: { readonly frame: Frame; readonly term: number } | undefined;
  /** Oldest first. */
  readonly #unsaved = new Set<Frame>();
  #unsavedCells = 0;

  constructor(statistics: TaskStatistics, store: HistoryStore) {
    this.#statistics = statistics;
    this.#store = store;
    statistics.onCollected = (labels, tally) => this.#open?.frame.count(labels, tally);
  }

  /** Call before the statistics count the entry. */
  beginEntry(index: number, term: number, atMs: number): void {
    this.close(term === this.#open?.term ? atMs : Infinity);
    const { frame } = (this.#open ??= { frame: new Frame(atMs - (atMs % STEP_MS)), term });
    frame.entries = { first: frame.entries?.first ?? index, last: index };
  }

  /** Closes the open frame if its step has ended by `atMs`. No later entry of its term may be older than that. */
  close(atMs: number): void {
    const frame = this.#open?.frame;
    if (frame === undefined || atMs < frame.atMs + STEP_MS) return;
    this.#statistics.collect();
    this.#open = undefined;
    this.#hold(frame);
  }

  /** Records the backlog of the queues and types that have the most pending tasks. */
  sample(
    { all, queues, runningByType }: TaskDepths,
    pendingByType: ReadonlyMap<string, number>,
    atMs: number,
  ): void {
    const frame = new Frame(atMs);
    const sampleLargest = (prefix: string, depths: [string, TaskDepth][]): void => {
      const largest = depths
        .filter(
          ([, { pending = 0, running = 0, scheduled = 0, dead = 0 }]) =>
            pending + running + scheduled + dead > 0,
        )
        .sort(([, a], [, b]) => (b.pending ?? 0) - (a.pending ?? 0));
      for (const [name, depth] of largest.slice(0, MAX_COUNTED_QUEUES))
        frame.cell(prefix + name).sample(depth);
    };
    frame.cell(SERIES.all).sample(all);
    sampleLargest(SERIES.queue, [...queues]);
    sampleLargest(
      SERIES.type,
      Array.from(new Set([...pendingByType.keys(), ...runningByType.keys()]), (type) => [
        type,
        { pending: pendingByType.get(type) ?? 0, running: runningByType.get(type) ?? 0 },
      ]),
    );
    this.#hold(frame);
  }

  /** Drops a removed queue's series from the frames that Redis does not have yet. */
  eraseQueue(queue: string): void {
    this.#statistics.collect();
    this.#open?.frame.cells.delete(SERIES.queue + queue);
    for (const { cells } of this.#unsaved)
      if (cells.delete(SERIES.queue + queue)) this.#unsavedCells -= 1;
  }

  /** Writes the closed frames. @throws RedisUnavailable */
  async save(nowMs: number): Promise<void> {
    await this.dropSaved();
    while (this.#unsaved.size > 0) {
      const frames: Frame[] = [];
      let cells = 0;
      for (const frame of this.#unsaved) {
        frames.push(frame);
        if ((cells += frame.cells.size) >= WRITE_CELLS) break;
      }
      if (await this.#store.add(frames, nowMs)) for (const frame of frames) this.#drop(frame);
    }
  }

  /** Drops the frames that Redis already has. @throws RedisUnavailable */
  async dropSaved(): Promise<void> {
    if (this.#unsaved.size === 0) return;
    const savedIndex = await this.#store.savedIndex();
    for (const frame of this.#unsaved)
      if ((frame.entries?.first ?? Infinity) <= savedIndex) this.#drop(frame);
  }

  #hold(frame: Frame): void {
    if (frame.cells.size === 0) return;
    this.#unsaved.add(frame);
    this.#unsavedCells += frame.cells.size;
    for (const oldest of this.#unsaved) {
      if (this.#unsavedCells <= MAX_UNSAVED_CELLS) break;
      this.#drop(oldest);
    }
  }

  #drop(frame: Frame): void {
    if (this.#unsaved.delete(frame)) this.#unsavedCells -= frame.cells.size;
  }
}
