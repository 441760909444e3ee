// Detects, from another thread, that the handlers' event loop is blocked, and hands back the attempts that have
// not started there.
import type { TaskAssignment } from "../attempts/executor/attempt.js";
import {
  type HandlerPlace,
  type PlacedAttempt,
  PlaceEvents,
} from "../attempts/executor/handler-place.js";
import { type AttemptResult, handedBack } from "../attempts/outcome.js";
import { BatchSender } from "./batch-sender.js";
import { HostedAttempts } from "./hosted-attempts.js";
import type { AttemptCommand, AttemptEvent, Ping, Pong } from "./messages.js";
import type { SharedCell } from "./shared-cell.js";
import { UNSTARTED_RESULT, StartDeadlineTimer } from "../attempts/start-deadline.js";

const HEARTBEAT_MS = 250;
/** Long enough for a major garbage collection or a briefly starved thread. */
export const STUCK_AFTER_MS = 2_000;
/** The limit of `ExternalWorkerHello.stuck`. */
const MAX_CAUSE_LENGTH = 256;
/** Why a task is handed back. It does not name the blocking task, which may belong to another tenant. */
export const BLOCKED_LOOP_REASON =
  "the task had not started, and the worker's event loop was blocked";

/** The attempts of a host whose handlers share one event loop: a node's handler host or an application. */
export class WatchedAttempts<Message> extends HostedAttempts implements HandlerPlace {
  readonly hasFreeSlot = true;
  readonly #outbox: BatchSender<AttemptCommand | Ping | Message>;
  /** Runs only while there are attempts or an unanswered ping. */
  #timer: NodeJS.Timeout | undefined;
  /** Heartbeats since the unanswered ping. A freeze of the whole process adds one, however long it lasts. */
  #missedHeartbeats: number | undefined;
  #stuckReason: string | undefined;
  readonly #startDeadlineTimer = new StartDeadlineTimer(
    () => this.#unclaimed(),
    () => this.returnPrefetched(),
  );

  /** @param cell without shared memory, attempts cannot be recalled safely and stay assigned */
  constructor(
    send: (batch: readonly (AttemptCommand | Ping | Message)[]) => void,
    cell: SharedCell | undefined,
    events = new PlaceEvents(),
  ) {
    const outbox = new BatchSender(send);
    super((command) => outbox.add(command), events, cell);
    this.#outbox = outbox;
  }

  get rejection(): string | undefined {
    return this.stuck === undefined ? undefined : BLOCKED_LOOP_REASON;
  }

  /** Sends a message that is not about an attempt. */
  send(message: Ping | Message): void {
    this.#outbox.add(message);
  }

  /** The reason why the host cannot start attempts. Undefined while its event loop is responsive. */
  get stuck(): string | undefined {
    return this.#stuckReason;
  }

  override run(attempt: PlacedAttempt): Promise<AttemptResult> {
    const result = super.run(attempt);
    this.#timer ??= setInterval(() => this.#heartbeat(), HEARTBEAT_MS).unref();
    this.#startDeadlineTimer.watch(attempt.assignment);
    return result;
  }

  override handle(event: AttemptEvent | Pong): void {
    if (event.kind === "pong") {
      this.#missedHeartbeats = undefined;
      if (this.#stuckReason !== undefined) this.#setStuckReason(undefined);
    } else {
      super.handle(event);
    }
  }

  /** Hands back every prefetched attempt that has not started. */
  returnPrefetched(): void {
    if (this.cell === undefined) return;
    const startedThrough = this.cell.recallPrefetched(this.lastNumber);
    for (const [number, { assignment, settle }] of this.open) {
      if (number <= startedThrough || assignment.startByMs === undefined) continue;
      this.open.delete(number);
      settle(UNSTARTED_RESULT);
    }
    // Wakes the handlers' thread, where other attempts may be waiting behind these.
    this.send({ kind: "ping" });
  }

  close(): Promise<void> {
    clearInterval(this.#timer);
    this.#stuckReason = undefined;
    this.#outbox.flush();
    return Promise.resolve();
  }

  *#unclaimed(): Iterable<TaskAssignment> {
    const claimedThrough = this.cell?.prefetchedThrough ?? Infinity;
    for (const [number, { assignment }] of this.open) if (number > claimedThrough) yield assignment;
  }

  #heartbeat(): void {
    if (this.#missedHeartbeats !== undefined) {
      this.#missedHeartbeats += 1;
      if (this.#missedHeartbeats === STUCK_AFTER_MS / HEARTBEAT_MS) this.#declareStuck();
    } else if (this.open.size > 0) {
      this.#missedHeartbeats = 0;
      this.send({ kind: "ping" });
    } else {
      clearInterval(this.#timer);
      this.#timer = undefined;
    }
  }

  #declareStuck(): void {
    this.returnPrefetched();
    const startedThrough = this.cell?.recall(this.lastNumber) ?? this.lastNumber;
    const openAttempts = [...this.open];
    // The most recently started handler is the likeliest cause.
    const suspects = openAttempts
      .filter(([number]) => number <= startedThrough)
      .map(([, { assignment }]) => `${assignment.type} (task ${assignment.taskId})`)
      .reverse();
    const running = suspects.length === 0 ? "" : ` while running ${suspects.join(", ")}`;
    const cause = `the event loop has been blocked for over ${STUCK_AFTER_MS / 1_000} s${running}`;
    this.#setStuckReason(
      cause.length > MAX_CAUSE_LENGTH ? `${cause.slice(0, MAX_CAUSE_LENGTH - 1)}…` : cause,
    );
    for (const [number, { assignment, settle }] of openAttempts) {
      if (number <= startedThrough) continue;
      this.open.delete(number);
      settle(
        assignment.startByMs === undefined ? handedBack(BLOCKED_LOOP_REASON) : UNSTARTED_RESULT,
      );
    }
  }

  #setStuckReason(cause: string | undefined): void {
    this.#stuckReason = cause;
    this.events.emit("stuck", cause);
    this.events.emit("changed");
  }
}
