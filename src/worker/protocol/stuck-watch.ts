// Detects, from another thread, that the handlers' event loop is blocked, and returns the attempts that
// have not started there.
import type { TaskAssignment } from "../attempts/attempt.js";
import type { AttemptResult } from "../attempts/outcome.js";
import type { AttemptNumber } from "./messages.js";
import type { SharedCell } from "./shared-cell.js";
import { RETURNED, StartLimitTimer } from "../attempts/start-limit.js";

const BEAT_MS = 250;
/** Long enough for a major garbage collection or a briefly starved thread. */
export const STUCK_AFTER_MS = 2_000;
/** The limit of `ExternalWorkerHello.stuck`. */
const MAX_CAUSE_LENGTH = 256;
/** Why a task is handed back. It does not name the blocking task, which may belong to another tenant. */
export const NOT_STARTED = "the task had not started, and the worker's event loop was blocked";

interface WatchedAttempt {
  readonly assignment: TaskAssignment;
  readonly settle: (result: AttemptResult) => void;
}

export interface StuckWatchOptions {
  /** Assigned and not yet reported, oldest first. Recalled attempts are removed. */
  readonly attempts: Iterable<readonly [AttemptNumber, WatchedAttempt]> & {
    readonly size: number;
    delete(number: AttemptNumber): unknown;
  };
  readonly lastNumber: () => AttemptNumber;
  /** Without shared memory, attempts cannot be recalled safely and stay assigned. */
  readonly cell: SharedCell | undefined;
  readonly ping: () => void;
  /** Called when `cause` changes, before any attempt is handed back. */
  readonly onChange: () => void;
}

export class StuckWatch {
  readonly #options: StuckWatchOptions;
  readonly #timer: NodeJS.Timeout;
  /** Beats since the unanswered ping. A freeze of the whole process adds one, however long it lasts. */
  #missedBeats: number | undefined;
  #cause: string | undefined;
  readonly #startLimit = new StartLimitTimer(
    () => this.#unclaimed(),
    () => this.returnPrefetched(),
  );

  constructor(options: StuckWatchOptions) {
    this.#options = options;
    this.#timer = setInterval(() => this.#beat(), BEAT_MS).unref();
  }

  /** Undefined while the event loop is responsive. */
  get cause(): string | undefined {
    return this.#cause;
  }

  /** The event loop responded to the ping. */
  pong(): void {
    this.#missedBeats = undefined;
    if (this.#cause === undefined) return;
    this.#cause = undefined;
    this.#options.onChange();
  }

  /** An attempt was added to `attempts`. */
  assigned(assignment: TaskAssignment): void {
    this.#startLimit.watch(assignment);
  }

  /** Returns every prefetched attempt that has not started. */
  returnPrefetched(): void {
    const { attempts, cell, lastNumber, ping } = this.#options;
    if (cell === undefined) return;
    const keptThrough = cell.recallPrefetched(lastNumber());
    for (const [number, { assignment, settle }] of attempts) {
      if (number <= keptThrough || assignment.startByMs === undefined) continue;
      attempts.delete(number);
      settle(RETURNED);
    }
    // Wakes the handlers' thread, where other attempts may be waiting behind these.
    ping();
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#cause = undefined;
  }

  *#unclaimed(): Iterable<TaskAssignment> {
    const { attempts, cell } = this.#options;
    const claimedThrough = cell?.prefetchedThrough ?? Infinity;
    for (const [number, { assignment }] of attempts) if (number > claimedThrough) yield assignment;
  }

  #beat(): void {
    if (this.#missedBeats !== undefined) {
      this.#missedBeats += 1;
      if (this.#missedBeats === STUCK_AFTER_MS / BEAT_MS) this.#declareStuck();
    } else if (this.#options.attempts.size > 0) {
      this.#missedBeats = 0;
      this.#options.ping();
    }
  }

  #declareStuck(): void {
    const { attempts, cell, lastNumber, onChange } = this.#options;
    this.returnPrefetched();
    const keptThrough = cell?.recall(lastNumber()) ?? lastNumber();
    const all = [...attempts];
    // The most recently started handler is the likeliest cause.
    const suspects = all
      .filter(([number]) => number <= keptThrough)
      .map(([, { assignment }]) => `${assignment.type} (task ${assignment.taskId})`)
      .reverse();
    const running = suspects.length === 0 ? "" : ` while running ${suspects.join(", ")}`;
    const cause = `the event loop has been blocked for over ${STUCK_AFTER_MS / 1_000} s${running}`;
    this.#cause =
      cause.length > MAX_CAUSE_LENGTH ? `${cause.slice(0, MAX_CAUSE_LENGTH - 1)}…` : cause;
    onChange();
    for (const [number, { assignment, settle }] of all) {
      if (number <= keptThrough) continue;
      attempts.delete(number);
      if (assignment.startByMs === undefined)
        settle({ kind: "given-back", reason: NOT_STARTED, lost: false });
      else settle(RETURNED);
    }
  }
}
