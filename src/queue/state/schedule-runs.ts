// The recent runs of each schedule. They are derived from the log alone, so they outlive their tasks. They hold no
// error text, which would have to be encrypted and erased with the task.
import type { QueueChange } from "../../contract/worker-protocol.js";
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import { RunOutcome, type ScheduleRun, type ScheduleRuns } from "../../gen/mesh/v1/schedule.js";
import type { ScheduleTable } from "./schedule-table.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";

/** Per schedule and stage. Eviction is part of applying the log, so changing it needs a new mesh version. */
export const MAX_RUNS = 10;

const {
  UNSPECIFIED: UNCONFIRMED,
  WAITING,
  RUNNING,
  RETRYING,
  COMPLETED,
  DEAD,
  CANCELLED,
} = RunOutcome;
const FINISH_OUTCOMES = { completed: COMPLETED, retry: RETRYING, dead: DEAD } as const;

/** Only Redis knows whether a submission with a key creates a task, so a run is hidden until the log confirms it. */
function stageOf({ outcome }: ScheduleRun): "unconfirmed" | "unfinished" | "finished" {
  if (outcome === UNCONFIRMED) return "unconfirmed";
  return [COMPLETED, DEAD, CANCELLED].includes(outcome) ? "finished" : "unfinished";
}

function outcomeOfRelease({
  running,
  release,
}: Extract<QueueChange, { kind: "released" }>): RunOutcome {
  const { rollbackStatus } = running.assignment;
  if (rollbackStatus === undefined || release.suspension?.rolledBack !== true) return WAITING;
  return rollbackStatus === TaskStatus.DEAD ? DEAD : CANCELLED;
}

export class ScheduleRunTable {
  readonly #schedules: Pick<ScheduleTable, "get">;
  /** Newest first. */
  readonly #byName = new Map<string, ScheduleRun[]>();
  readonly #byTask = new Map<string, { run: ScheduleRun; runs: ScheduleRun[] }>();

  constructor(schedules: Pick<ScheduleTable, "get">) {
    this.#schedules = schedules;
  }

  of(name: string): ScheduleRuns {
    const runs = this.#byName.get(name) ?? [];
    return { name, runs: runs.filter(({ outcome }) => outcome !== UNCONFIRMED) };
  }

  /** Call it after the schedule table has applied the batch. */
  apply({ atMs, commands }: CommandBatch, changes: readonly QueueChange[]): void {
    for (const change of changes) {
      if (change.kind === "submitted") {
        const { id: taskId, schedule, runAtMs } = change.task;
        if (schedule !== "") this.#add(schedule, { taskId, atMs: runAtMs, outcome: UNCONFIRMED });
      } else if (this.#byTask.size > 0) this.#applyChange(change, atMs);
    }
    for (const { kind } of commands) {
      if (kind?.$case === "fireSchedule" && kind.value.unresolved !== true) {
        this.#update(kind.value.taskId, WAITING, atMs, UNCONFIRMED);
      } else if (kind?.$case === "resolveOccurrences") {
        for (const { taskId, skipped } of kind.value.resolutions) {
          if (skipped) this.#remove(taskId);
          else this.#update(taskId, WAITING, atMs, UNCONFIRMED);
        }
      } else if (kind?.$case === "deleteSchedule") this.#forget(kind.value.name);
      else if (kind?.$case === "syncSchedules")
        for (const name of kind.value.deletedNames) this.#forget(name);
    }
  }

  toSnapshot(): ScheduleRuns[] {
    return Array.from(this.#byName, ([name, runs]) => ({ name, runs }));
  }

  restore(records: readonly ScheduleRuns[]): void {
    this.#byName.clear();
    this.#byTask.clear();
    for (const { name, runs } of records) {
      this.#byName.set(name, runs);
      for (const run of runs) this.#byTask.set(run.taskId, { run, runs });
    }
  }

  #applyChange(change: QueueChange, atMs: number): void {
    if (change.kind === "assigned") this.#update(change.running.assignment.taskId, RUNNING, atMs);
    else if (change.kind === "released")
      this.#update(change.release.taskId, outcomeOfRelease(change), atMs);
    else if (change.kind === "finished") {
      const { taskId, outcome } = change.finish;
      this.#update(taskId, FINISH_OUTCOMES[outcome?.$case ?? "dead"], atMs);
    } else if (change.kind === "cancelled" || change.kind === "overdue") {
      // These commands have no effect on a finished task.
      if (this.#byTask.get(change.taskId)?.run.finishedAtMs !== undefined) return;
      this.#update(change.taskId, change.kind === "overdue" ? DEAD : CANCELLED, atMs);
    }
  }

  #add(name: string, run: ScheduleRun): void {
    if (this.#schedules.get(name) === undefined || this.#byTask.has(run.taskId)) return;
    const runs = this.#byName.get(name) ?? [];
    runs.unshift(run);
    this.#byName.set(name, runs);
    this.#byTask.set(run.taskId, { run, runs });
    this.#trim(runs, run);
  }

  #update(taskId: string, outcome: RunOutcome, atMs: number, onlyFrom?: RunOutcome): void {
    const found = this.#byTask.get(taskId);
    if (found === undefined || found.run.outcome !== (onlyFrom ?? found.run.outcome)) return;
    const { run, runs } = found;
    run.outcome = outcome;
    run.finishedAtMs = stageOf(run) === "finished" ? atMs : undefined;
    this.#trim(runs, run);
  }

  #trim(runs: readonly ScheduleRun[], changed: ScheduleRun): void {
    const stage = stageOf(changed);
    const peers = runs.filter((run) => stageOf(run) === stage);
    if (peers.length <= MAX_RUNS) return;
    // The oldest unfinished runs stay. Otherwise no outcome would be recorded if each run spans many occurrences.
    this.#remove(peers[stage === "finished" ? MAX_RUNS : MAX_RUNS / 2]?.taskId ?? "");
  }

  #remove(taskId: string): void {
    const found = this.#byTask.get(taskId);
    found?.runs.splice(found.runs.indexOf(found.run), 1);
    this.#byTask.delete(taskId);
  }

  #forget(name: string): void {
    if (this.#schedules.get(name) !== undefined) return;
    for (const { taskId } of this.#byName.get(name) ?? []) this.#byTask.delete(taskId);
    this.#byName.delete(name);
  }
}
