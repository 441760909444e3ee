// The schedules. Every node holds the table in memory and changes it only by applying the log, so a new leader
// continues exactly where the previous one stopped.
import { KeyScope, type TaskDefinition } from "../../gen/mesh/v1/task.js";
import type {
  CommandBatch,
  FireScheduleCommand,
  OccurrenceResolution,
  PauseScheduleCommand,
  PutScheduleCommand,
  SyncSchedulesCommand,
} from "../../gen/mesh/v1/command.js";
import {
  Schedule,
  type ScheduleState,
  type UnresolvedOccurrence,
} from "../../gen/mesh/v1/schedule.js";
import { payloadText } from "../../wire/payload.js";
import { lastTaskAtMsOf } from "../old-formats/snapshots.js";

/** Beyond this limit, the leader rejects a new schedule, and applying it has no effect. */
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
  /** By type and unique key. Built on first use after a change. */
  #keyScopes: Map<string, KeyScope> | undefined;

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

  hasCapacityFor({ puts, deletedNames }: SyncSchedulesCommand): boolean {
    const added = puts.filter(({ schedule }) => !this.#byName.has(schedule?.name ?? ""));
    const deleted = deletedNames.filter((name) => this.#byName.has(name));
    return this.size + added.length - deleted.length <= MAX_SCHEDULES;
  }

  /** The scope in which a schedule of this type uses the unique key, if one does. */
  keyScopeOf({
    type,
    uniqueKey,
  }: Pick<TaskDefinition, "type" | "uniqueKey">): KeyScope | undefined {
    if (uniqueKey === "") return undefined;
    this.#keyScopes ??= new Map(
      this.toSnapshot().map(({ schedule }) => {
        const { task } = schedule ?? {};
        return [`${task?.type}\n${task?.uniqueKey}`, task?.keyScope ?? KeyScope.MESH];
      }),
    );
    return this.#keyScopes.get(`${type}\n${uniqueKey}`);
  }

  /** Applies the commands of the entry at `index`. Deterministic: it reads no clock. */
  apply(index: number, batch: CommandBatch): void {
    for (const { kind } of batch.commands) {
      switch (kind?.$case) {
        case "putSchedule":
          this.#put(index, batch.atMs, kind.value);
          break;
        case "syncSchedules":
          if (!this.hasCapacityFor(kind.value)) break;
          for (const name of kind.value.deletedNames) this.#delete(name);
          for (const put of kind.value.puts) this.#put(index, batch.atMs, put);
          break;
        case "deleteSchedule":
          this.#delete(kind.value.name);
          break;
        case "fireSchedule":
          this.#recordFire(index, kind.value);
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

  toSnapshot(): ScheduleState[] {
    return [...this.#byName.values()];
  }

  /** Replaces the table with the contents of a snapshot. */
  restore(states: readonly ScheduleState[]): void {
    this.#byName.clear();
    this.#unresolved.clear();
    this.#keyScopes = undefined;
    for (const { schedule, ...state } of states) {
      const lastTaskAtMs = lastTaskAtMsOf(state);
      if (schedule !== undefined) this.#set({ ...state, schedule, lastTaskAtMs });
    }
  }

  #set(record: ScheduleRecord): void {
    const { name, limit = Infinity } = record.schedule;
    const isAtLimit = (record.towardLimit ?? 0) >= limit;
    this.#byName.set(name, isAtLimit ? { ...record, nextAtMs: undefined } : record);
    if (record.unresolved.length > 0) this.#unresolved.add(name);
    else this.#unresolved.delete(name);
  }

  #delete(name: string): void {
    this.#byName.delete(name);
    this.#unresolved.delete(name);
    this.#keyScopes = undefined;
  }

  #put(index: number, atMs: number, command: PutScheduleCommand): void {
    const { schedule, originMs, keepsNext } = command;
    if (schedule === undefined) return;
    const previous = this.#byName.get(schedule.name);
    // An identical definition leaves the occurrences unchanged.
    if (previous !== undefined && isSameSchedule(previous.schedule, schedule)) return;
    if (previous === undefined && this.#byName.size >= MAX_SCHEDULES) return;
    this.#keyScopes = undefined;
    // A payload view would keep its log entry in memory for as long as the schedule exists.
    const task = schedule.task && { ...schedule.task, data: payloadText(schedule.task.data) };
    const pendingMs = keepsNext === true && !schedule.paused ? previous?.nextAtMs : undefined;
    // A new start time resets the count toward the limit.
    const usedCount =
      previous?.schedule.startAtMs === schedule.startAtMs ? previous?.towardLimit : 0;
    this.#set({
      ...(previous ?? NEVER_FIRED),
      schedule: { ...schedule, task },
      revision: index,
      createdAtMs: previous?.createdAtMs ?? atMs,
      updatedAtMs: atMs,
      nextAtMs: pendingMs ?? command.nextAtMs,
      originMs,
      towardLimit: schedule.limit === undefined ? undefined : (usedCount ?? 0),
      pausedByOperator: schedule.paused && previous?.pausedByOperator === true,
      pausedByCopy: schedule.paused ? previous?.pausedByCopy : undefined,
    });
  }

  #pause(index: number, atMs: number, { name, paused, nextAtMs }: PauseScheduleCommand): void {
    const previous = this.#byName.get(name);
    if (previous === undefined) return;
    if (previous.schedule.paused === paused && previous.pausedByOperator === paused) return;
    this.#set({
      ...previous,
      schedule: { ...previous.schedule, paused },
      revision: index,
      updatedAtMs: atMs,
      nextAtMs,
      pausedByOperator: paused,
      pausedByCopy: undefined,
    });
  }

  #recordFire(index: number, command: FireScheduleCommand): void {
    const { name, revision, firedAtMs, taskId, nextAtMs } = command;
    const previous = this.#byName.get(name);
    if (previous?.revision !== revision) return;
    const occurrence = { taskId, firedAtMs, index };
    const record =
      command.unresolved === true
        ? { ...previous, unresolved: [...previous.unresolved, occurrence] }
        : countOccurrence(previous, occurrence, false);
    const towardLimit = previous.towardLimit === undefined ? undefined : previous.towardLimit + 1;
    this.#set({ ...record, nextAtMs, towardLimit });
  }

  #resolve({ schedule, taskId, skipped }: OccurrenceResolution): void {
    const previous = this.#byName.get(schedule);
    const occurrence = previous?.unresolved.find((one) => one.taskId === taskId);
    if (previous === undefined || occurrence === undefined) return;
    const unresolved = previous.unresolved.filter((one) => one !== occurrence);
    this.#set(countOccurrence({ ...previous, unresolved }, occurrence, skipped));
  }
}

/**
 * Adds an occurrence to the schedule's counts. If the unique key was removed meanwhile, a later occurrence may
 * have been counted first.
 */
function countOccurrence(
  previous: ScheduleRecord,
  { taskId, firedAtMs }: UnresolvedOccurrence,
  isSkipped: boolean,
): ScheduleRecord {
  const lastFiredAtMs = Math.max(previous.lastFiredAtMs ?? 0, firedAtMs);
  const record = { ...previous, fired: previous.fired + 1, lastFiredAtMs };
  if (isSkipped) return { ...record, skipped: previous.skipped + 1, lastSkippedAtMs: firedAtMs };
  if (firedAtMs < (previous.lastTaskAtMs ?? 0)) return record;
  return { ...record, lastTaskId: taskId, lastTaskAtMs: firedAtMs };
}

function isSameSchedule(a: Schedule, b: Schedule): boolean {
  return Buffer.compare(Schedule.encode(a).finish(), Schedule.encode(b).finish()) === 0;
}
