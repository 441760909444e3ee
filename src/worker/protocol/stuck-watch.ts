// Detects, from another thread, that the handlers' event loop is blocked, and hands back the attempts that have
// not started there.
import type { TaskAssignment } from "../attempts/attempt.js";
import type { PlacedAttempt, PlaceEvents } from "../attempts/handler-place.js";
import { type AttemptResult, givenBack } from "../attempts/outcome.js";
import { HostedAttempts } from "./hosted-attempts.js";
import type { AttemptCommand, AttemptEvent, Ping, Pong } from "./messages.js";
import type { SharedCell } from "./shared-cell.js";
import { RETURNED, StartLimitTimer } from "../attempts/start-limit.js";

const BEAT_MS = 250;
/** Long enough for a major garbage collection or a briefly starved thread. */
export const STUCK_AFTER_MS = 2_000;
/** The limit of `ExternalWorkerHello.stuck`. */
const MAX_CAUSE_LENGTH = 256;
/** Why a task is handed back. It does not name the blocking task, which may belong to another tenant. */
export const NOT_STARTED = "the task had not started, and the worker's event loop was blocked";

/** The attempts of a host whose handlers share one event loop. */
export class WatchedAttempts extends HostedAttempts {
  readonly #send: (ping: Ping) => void;
  readonly #cell: SharedCell | undefined;
  readonly #onStuckChange: (() => void) | undefined;
  readonly #timer = setInterval(() => this.#beat(), BEAT_MS).unref();
  /** Heartbeats since the unanswered ping. A freeze of the whole process adds one, however long it lasts. */
  #missedBeats: number | undefined;
  #cause: string | undefined;
  readonly #startLimit = new StartLimitTimer(
    () => this.#unclaimed(),
    () => this.returnPrefetched(),
  );

  /**
   * @param cell without shared memory, attempts cannot be recalled safely and stay assigned
   * @param onStuckChange called when `stuck` changes, before any attempt is handed back
   */
  constructor(
    send: (command: AttemptCommand | Ping) => void,
    events: PlaceEvents,
    cell: SharedCell | undefined,
    onStuckChange?: () => void,
  ) {
    super(send, events, cell);
    this.#send = send;
    this.#cell = cell;
    this.#onStuckChange = onStuckChange;
  }

  /** The reason why the host cannot start attempts. Undefined while its event loop is responsive. */
  get stuck(): string | undefined {
    return this.#cause;
  }

  override run(attempt: PlacedAttempt): Promise<AttemptResult> {
    const result = super.run(attempt);
    this.#startLimit.watch(attempt.assignment);
    return result;
  }

  override take(event: AttemptEvent | Pong): void {
    if (event.kind === "pong") {
      this.#missedBeats = undefined;
      if (this.#cause !== undefined) this.#setCause(undefined);
    } else {
      super.take(event);
    }
  }

  /** Hands back every prefetched attempt that has not started. */
  returnPrefetched(): void {
    if (this.#cell === undefined) return;
    const keptThrough = this.#cell.recallPrefetched(this.lastNumber);
    for (const [number, { assignment, settle }] of this.open) {
      if (number <= keptThrough || assignment.startByMs === undefined) continue;
      this.open.delete(number);
      settle(RETURNED);
    }
    // Wakes the handlers' thread, where other attempts may be waiting behind these.
    this.#send({ kind: "ping" });
  }

  stopWatching(): void {
    clearInterval(this.#timer);
    this.#cause = undefined;
  }

  *#unclaimed(): Iterable<TaskAssignment> {
    const claimedThrough = this.#cell?.prefetchedThrough ?? Infinity;
    for (const [number, { assignment }] of this.open) if (number > claimedThrough) yield assignment;
  }

  #beat(): void {
    if (this.#missedBeats !== undefined) {
      this.#missedBeats += 1;
      if (this.#missedBeats === STUCK_AFTER_MS / BEAT_MS) this.#declareStuck();
    } else if (this.open.size > 0) {
      this.#missedBeats = 0;
      this.#send({ kind: "ping" });
    }
  }

  #declareStuck(): void {
    this.returnPrefetched();
    const keptThrough = this.#cell?.recall(this.lastNumber) ?? this.lastNumber;
    const all = [...this.open];
    // The most recently started handler is the likeliest cause.
    const suspects = all
      .filter(([number]) => number <= keptThrough)
      .map(([, { assignment }]) => `${assignment.type} (task ${assignment.taskId})`)
      .reverse();
    const running = suspects.length === 0 ? "" : ` while running ${suspects.join(", ")}`;
    const cause = `the event loop has been blocked for over ${STUCK_AFTER_MS / 1_000} s${running}`;
    this.#setCause(
      cause.length > MAX_CAUSE_LENGTH ? `${cause.slice(0, MAX_CAUSE_LENGTH - 1)}…` : cause,
    );
    for (const [number, { assignment, settle }] of all) {
      if (number <= keptThrough) continue;
      this.open.delete(number);
      settle(assignment.startByMs === undefined ? givenBack(NOT_STARTED) : RETURNED);
    }
  }

  #setCause(cause: string | undefined): void {
    this.#cause = cause;
    this.#onStuckChange?.();
    this.events.emit("changed");
  }
}
