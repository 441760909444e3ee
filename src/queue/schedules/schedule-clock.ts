// Submits the occurrences of schedules while this node leads. An occurrence's task and its fire command share
// one log entry, so a later leader cannot submit the task again.
import { ulid } from "ulid";
import type { FireScheduleCommand } from "../../gen/mesh/v1/command.js";
import { MisfirePolicy, type Schedule } from "../../gen/mesh/v1/schedule.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { timerDelayMs } from "../log-time/clocks.js";
import type { ScheduleRecord, ScheduleTable } from "../state/schedule-table.js";
import { MISFIRE_GRACE_MS, occurrenceAfter, remainingOf, timingOf } from "./timing.js";

/** Limits the work in one event loop turn. Computing each next occurrence takes about 0.1 ms. */
const MAX_FIRES_PER_TURN = 100;
/** The clock pauses while this many occurrences are waiting for the log. */
const MAX_WAITING_FIRES = 1_000;
/** A schedule with this many unresolved occurrences waits, which limits memory while Redis is down. */
export const MAX_UNRESOLVED = 100;
const BACK_PRESSURE_MS = 50;

/** An occurrence. Its task and command go into the same entry. */
export interface Fire {
  readonly task: TaskDefinition;
  readonly command: FireScheduleCommand;
}

export interface ScheduleClockParts {
  readonly table: ScheduleTable;
  /** Milliseconds since the epoch. Never decreases. */
  readonly now: () => number;
  readonly taskOf: (schedule: Schedule) => TaskDefinition | undefined;
  /** Proposes the occurrences in order, each within one entry. */
  readonly fire: (fires: readonly Fire[]) => void;
  /** Number of occurrences passed to `fire` that are not in an entry yet. */
  readonly waitingFires: () => number;
}

/** When a schedule is next due, including uncommitted proposals. Infinity means never. */
interface DueSchedule {
  readonly record: ScheduleRecord;
  atMs: number;
  /** Occurrences that the limit still allows. */
  remaining: number;
}

export class ScheduleClock {
  readonly #parts: ScheduleClockParts;
  readonly #due = new Map<string, DueSchedule>();
  /** The speculative state of schedules that have a change in flight. */
  readonly #held = new Map<string, DueSchedule>();
  #timer: NodeJS.Timeout | undefined;
  #isRunning = false;

  constructor(parts: ScheduleClockParts) {
    this.#parts = parts;
  }

  /** Starts submitting occurrences, beginning with those that came due while there was no leader. */
  start(): void {
    this.#isRunning = true;
    for (const record of this.#parts.table.all()) this.#track(record);
    this.#tick();
  }

  stop(): void {
    this.#isRunning = false;
    clearTimeout(this.#timer);
  }

  /** Suspends a schedule while a change to it is in flight, until `onChanged` is called. */
  hold(name: string): void {
    const due = this.#due.get(name);
    if (due === undefined) return;
    this.#due.delete(name);
    this.#held.set(name, due);
  }

  /** Call once the change has been applied or has failed. */
  onChanged(...names: readonly string[]): void {
    if (!this.#isRunning) return;
    for (const name of names) this.#release(name);
    this.#armTimer();
  }

  #release(name: string): void {
    const held = this.#held.get(name);
    this.#held.delete(name);
    this.#due.delete(name);
    const record = this.#parts.table.get(name);
    if (record !== undefined) {
      // If the schedule is unchanged, keep the speculative state, which includes unapplied proposals.
      if (held?.record.revision === record.revision) this.#due.set(name, held);
      else this.#track(record);
    }
  }

  #track(record: ScheduleRecord): void {
    const { schedule, nextAtMs } = record;
    if (!schedule.paused && nextAtMs !== undefined) {
      this.#due.set(schedule.name, { record, atMs: nextAtMs, remaining: remainingOf(record) });
    }
  }

  #tick(): void {
    const nowMs = this.#parts.now();
    const capacity = MAX_WAITING_FIRES - this.#parts.waitingFires();
    const fires: Fire[] = [];
    for (const due of this.#due.values()) {
      if (this.#isBlocked(due, nowMs)) continue;
      while (due.atMs <= nowMs && fires.length < Math.min(capacity, MAX_FIRES_PER_TURN)) {
        const { fire, nextAtMs } = planOccurrence(
          due,
          this.#parts.taskOf(due.record.schedule),
          nowMs,
        );
        if (fire !== undefined) {
          fires.push(fire);
          due.remaining -= 1;
        }
        due.atMs = nextAtMs ?? Infinity;
      }
    }
    if (fires.length > 0) this.#parts.fire(fires);
    this.#armTimer();
  }

  #armTimer(): void {
    clearTimeout(this.#timer);
    if (!this.#isRunning) return;
    let atMs = Infinity;
    const nowMs = this.#parts.now();
    for (const due of this.#due.values()) {
      atMs = Math.min(atMs, this.#isBlocked(due, nowMs) ? nowMs + BACK_PRESSURE_MS : due.atMs);
    }
    if (atMs === Infinity) return;
    const minDelayMs = this.#parts.waitingFires() >= MAX_WAITING_FIRES ? BACK_PRESSURE_MS : 0;
    this.#timer = setTimeout(() => this.#tick(), timerDelayMs(atMs, nowMs, minDelayMs));
  }

  /** Whether the schedule is due, but must wait for its earlier occurrences to be resolved. */
  #isBlocked({ record, atMs }: DueSchedule, nowMs: number): boolean {
    if (atMs > nowMs) return false;
    return (this.#parts.table.get(record.schedule.name)?.unresolved.length ?? 0) >= MAX_UNRESOLVED;
  }
}

/** Decides whether the occurrence at `atMs` fires, and computes the next one. */
function planOccurrence(
  { record, atMs, remaining }: DueSchedule,
  template: TaskDefinition | undefined,
  nowMs: number,
): { readonly fire: Fire | undefined; readonly nextAtMs: number | undefined } {
  const { schedule, revision } = record;
  const { name, misfire } = schedule;
  const graceFromMs = nowMs - MISFIRE_GRACE_MS;
  const isMisfire = atMs < graceFromMs;
  // All occurrences missed before the last minute are coalesced into one.
  const followingMs = occurrenceAfter(timingOf(record), isMisfire ? graceFromMs - 1 : atMs);
  if (template === undefined || (isMisfire && misfire === MisfirePolicy.SKIP)) {
    return { fire: undefined, nextAtMs: followingMs };
  }
  const nextAtMs = remaining > 1 ? followingMs : undefined;
  const id = ulid(nowMs);
  const task = { ...template, id, schedule: name, createdAtMs: nowMs, runAtMs: atMs };
  const unresolved = task.uniqueKey !== "" || undefined;
  return {
    fire: { task, command: { name, revision, firedAtMs: atMs, taskId: id, nextAtMs, unresolved } },
    nextAtMs,
  };
}
