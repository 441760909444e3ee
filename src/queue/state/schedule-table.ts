// The schedules, as every node holds them in memory: they change only by applying the log, so that
// any node that is elected goes on exactly where the last leader was.
import type {
  CommandBatch,
  FireScheduleCommand,
  OccurrenceResolution,
  PauseScheduleCommand,
} from "../../gen/mesh/v1/command.js";
import {
  Schedule,
  type ScheduleState,
  type UnresolvedOccurrence,
} from "../../gen/mesh/v1/schedule.js";
import { payloadText } from "../../wire/payload.js";

/** Schedules of a mesh; past it a new one changes nothing, and the leader refuses it. */
export const MAX_SCHEDULES = 10_000;

export interface ScheduleRecord extends Readonly<Omit<ScheduleState, "schedule">> {
  readonly schedule: Schedule;
}

const NEVER_FIRED = {
  fired: 0,
  lastFiredAtMs: undefined,
  lastTaskId: "",
  lastTaskAtMs: undefined,
  skipped: 0,
  lastSkippedAtMs: undefined,
  unresolved: [],
} satisfies Partial<ScheduleState>;

export class ScheduleTable {
  readonly #byName = new Map<string, ScheduleRecord>();
  /** Names of the schedules that have unresolved occurrences. */
  readonly #unresolved = new Set<string>();

  get size(): number {
    return this.#byName.size;
  }

  get(name: string): ScheduleRecord | undefined {
    return this.#byName.get(name);
  }

  all(): Iterable<ScheduleRecord> {
    return this.#byName.values();
  }

  /** The schedules that have unresolved occurrences. */
  withUnresolved(): ScheduleRecord[] {
    return [...this.#unresolved].flatMap((name) => this.#byName.get(name) ?? []);
  }

  /** Applies the commands of the entry at `index`. Reads no clock; the same log gives the same table. */
  apply(index: number, batch: CommandBatch): void {
    for (const { kind } of batch.commands) {
      switch (kind?.$case) {
        case "putSchedule":
          if (kind.value.schedule !== undefined) {
            this.#put(index, batch.atMs, kind.value.schedule, kind.value.nextAtMs);
          }
          break;
        case "deleteSchedule":
          this.#byName.delete(kind.value.name);
          this.#unresolved.delete(kind.value.name);
          break;
        case "fireSchedule":
          this.#fired(index, kind.value);
          break;
        case "pauseSchedule":
          this.#pause(index, batch.atMs, kind.value);
          break;
        case "resolveOccurrences":
          for (const resolution of kind.value.resolutions) this.#resolve(resolution);
          break;
        default:
          break;
      }
    }
  }

  /** All there is, for a snapshot. */
  toSnapshot(): ScheduleState[] {
    return [...this.#byName.values()];
  }

  /** Puts the content of a snapshot in the place of everything. */
  restore(states: readonly ScheduleState[]): void {
    this.#byName.clear();
    this.#unresolved.clear();
    for (const { schedule, ...state } of states) {
      // Snapshots of earlier releases have no lastTaskAtMs, and count every occurrence as a task.
      const lastTaskAtMs =
        state.lastTaskAtMs ?? (state.skipped === 0 ? state.lastFiredAtMs : undefined);
      if (schedule !== undefined) this.#set({ ...state, schedule, lastTaskAtMs });
    }
  }

  #set(record: ScheduleRecord): void {
    const { name } = record.schedule;
    this.#byName.set(name, record);
    if (record.unresolved.length > 0) this.#unresolved.add(name);
    else this.#unresolved.delete(name);
  }

  #put(index: number, atMs: number, schedule: Schedule, nextAtMs: number | undefined): void {
    const before = this.#byName.get(schedule.name);
    // As asked for already: its occurrences go on as they are.
    if (before !== undefined && isSame(before.schedule, schedule)) return;
    if (before === undefined && this.#byName.size >= MAX_SCHEDULES) return;
    // A payload view would keep its log entry in memory for as long as the schedule exists.
    const task = schedule.task && { ...schedule.task, data: payloadText(schedule.task.data) };
    this.#set({
      ...(before ?? NEVER_FIRED),
      schedule: { ...schedule, task },
      revision: index,
      createdAtMs: before?.createdAtMs ?? atMs,
      updatedAtMs: atMs,
      nextAtMs,
      pausedByOperator: schedule.paused && before?.pausedByOperator === true,
    });
  }

  #pause(index: number, atMs: number, { name, paused, nextAtMs }: PauseScheduleCommand): void {
    const before = this.#byName.get(name);
    if (before === undefined) return;
    if (before.schedule.paused === paused && before.pausedByOperator === paused) return;
    this.#set({
      ...before,
      schedule: { ...before.schedule, paused },
      revision: index,
      updatedAtMs: atMs,
      nextAtMs,
      pausedByOperator: paused,
    });
  }

  #fired(index: number, command: FireScheduleCommand): void {
    const { name, revision, firedAtMs, taskId, nextAtMs } = command;
    const before = this.#byName.get(name);
    if (before?.revision !== revision) return;
    const occurrence = { taskId, firedAtMs, index };
    const record =
      command.unresolved === true
        ? { ...before, unresolved: [...before.unresolved, occurrence] }
        : counted(before, occurrence, false);
    this.#set({ ...record, nextAtMs });
  }

  #resolve({ schedule, taskId, skipped }: OccurrenceResolution): void {
    const before = this.#byName.get(schedule);
    const occurrence = before?.unresolved.find((one) => one.taskId === taskId);
    if (before === undefined || occurrence === undefined) return;
    const unresolved = before.unresolved.filter((one) => one !== occurrence);
    this.#set(counted({ ...before, unresolved }, occurrence, skipped));
  }
}

/** If the unique key was removed meanwhile, a later occurrence may have been counted first. */
function counted(
  before: ScheduleRecord,
  { taskId, firedAtMs }: UnresolvedOccurrence,
  isSkipped: boolean,
): ScheduleRecord {
  const lastFiredAtMs = Math.max(before.lastFiredAtMs ?? 0, firedAtMs);
  const record = { ...before, fired: before.fired + 1, lastFiredAtMs };
  if (isSkipped) return { ...record, skipped: before.skipped + 1, lastSkippedAtMs: firedAtMs };
  if (firedAtMs < (before.lastTaskAtMs ?? 0)) return record;
  return { ...record, lastTaskId: taskId, lastTaskAtMs: firedAtMs };
}

function isSame(a: Schedule, b: Schedule): boolean {
  return Buffer.compare(Schedule.encode(a).finish(), Schedule.encode(b).finish()) === 0;
}
