// The suspended tasks whose worker of release 0.6 may still have the run in memory. Every node keeps the list as it
// applies the log, so a new leader has it. It is bounded and may be incomplete: nothing that applies
// the log may depend on it.
import { wakeEventOf } from "../../contract/input/request-limits.js";
import type { QueueChange, RunningTask } from "../../contract/worker-protocol.js";
import type { CommandBatch, Release } from "../../gen/mesh/v1/command.js";
import type { SuspensionRecord } from "../../gen/mesh/v1/snapshot.js";
import type { AssignmentTable } from "./assignment-table.js";
import { RULE } from "../old-formats/rules.js";
import { MARKER } from "../old-formats/worker-names.js";

/** If its worker is lost within this time of a suspension, the task is replayed. */
export const PROVISIONAL_MS = 60_000;
const MAX_SUSPENSIONS = 100_000;
/** The fraction that is evicted at once, because finding the oldest entry of a Map can be slow. */
const EVICTED_FRACTION = 0.01;

export interface WorkerProcess {
  readonly workerId: string;
  /** As in the worker's hello; 0 if the leader did not know it. */
  readonly startedAtMs: number;
  /** Its suspensions whose wake event has not been sent, oldest first. */
  readonly awaitingWake: Set<ResumableSuspension>;
}

export interface ResumableSuspension {
  readonly taskId: string;
  readonly fence: number;
  readonly atMs: number;
  readonly process: WorkerProcess;
  /** Whether snapshots may contain it. */
  readonly isSaved: boolean;
  /** Whether a step waits for its next try. Snapshots omit this. */
  readonly hasBackoff: boolean;
}

export function isWoken(suspension: ResumableSuspension): boolean {
  return !suspension.process.awaitingWake.has(suspension);
}

export class ResumableSuspensions {
  readonly #table: Pick<AssignmentTable, "get">;
  readonly #maxSize: number;
  /** Oldest first. A task stays until it is assigned again or has finished. */
  readonly #byTask = new Map<string, ResumableSuspension>();
  readonly #processes = new Map<string, WorkerProcess>();
  /** Attempts whose wake event was applied before their suspension. */
  readonly #wokenEarly = new WeakSet<RunningTask>();

  constructor(table: Pick<AssignmentTable, "get">, maxSize = MAX_SUSPENSIONS) {
    this.#table = table;
    this.#maxSize = maxSize;
  }

  get(taskId: string): ResumableSuspension | undefined {
    return this.#byTask.get(taskId);
  }

  /** The processes that have suspensions whose wake event has not been sent. */
  processes(): Iterable<WorkerProcess> {
    return this.#processes.values();
  }

  /** @param changes what the batch did to the assignment table */
  apply({ atMs, commands }: CommandBatch, changes: readonly QueueChange[], version: number): void {
    for (const change of changes) {
      if (change.kind === "released")
        this.#onReleased(change.running, change.release, atMs, version);
      else if (this.#byTask.size === 0) continue;
      else if (change.kind === "assigned") this.#remove(change.running.assignment.taskId);
      else if (change.kind === "cancelled" || change.kind === "overdue")
        this.#remove(change.taskId);
    }
    for (const { kind } of commands) {
      if (kind?.$case !== "recordSteps") continue;
      for (const { taskId, fence, name } of kind.value.steps) {
        if (fence === 0) this.#onEventSent(taskId, name);
      }
    }
  }

  /** The suspensions that a restart must not forget: those that may still be provisional. */
  toSnapshot(lastAtMs: number): SuspensionRecord[] {
    const records: SuspensionRecord[] = [];
    for (const suspension of this.#byTask.values()) {
      const { taskId, fence, atMs, process, isSaved } = suspension;
      // The margin covers a worker whose loss has not been detected yet.
      if (!isSaved || isWoken(suspension) || atMs < lastAtMs - 2 * PROVISIONAL_MS) continue;
      const { workerId, startedAtMs: workerStartedAtMs } = process;
      records.push({ taskId, fence, atMs, workerId, workerStartedAtMs });
    }
    return records;
  }

  restore(records: readonly SuspensionRecord[]): void {
    this.#byTask.clear();
    this.#processes.clear();
    for (const record of records) this.#add(record, true);
  }

  #onReleased(running: RunningTask, release: Release, atMs: number, version: number): void {
    const { taskId, fence, suspension, workerStartedAtMs = 0 } = release;
    if (suspension?.events.includes(wakeEventOf(fence)) !== true) return;
    const record = { taskId, fence, atMs, workerId: running.nodeId, workerStartedAtMs };
    const hasBackoff = suspension.sleeps.some((name) => name.startsWith(MARKER.backoff));
    const added = this.#add(record, version >= RULE.SAVED_SUSPENSIONS, hasBackoff);
    if (this.#wokenEarly.has(running)) this.#markWoken(added);
  }

  #onEventSent(taskId: string, name: string): void {
    const suspension = this.#byTask.get(taskId);
    if (suspension !== undefined && name === wakeEventOf(suspension.fence))
      this.#markWoken(suspension);
    const running = this.#table.get(taskId);
    if (running !== undefined && name === wakeEventOf(running.fence)) this.#wokenEarly.add(running);
  }

  #add(record: SuspensionRecord, isSaved: boolean, hasBackoff = false): ResumableSuspension {
    const { taskId, fence, atMs, workerId, workerStartedAtMs: startedAtMs } = record;
    if (this.#byTask.size >= this.#maxSize) this.#evict();
    const key = processKey(workerId, startedAtMs);
    const process: WorkerProcess = this.#processes.get(key) ?? {
      workerId,
      startedAtMs,
      awaitingWake: new Set(),
    };
    const suspension = { taskId, fence, atMs, process, isSaved, hasBackoff };
    process.awaitingWake.add(suspension);
    this.#processes.set(key, process);
    this.#byTask.set(taskId, suspension);
    return suspension;
  }

  #evict(): void {
    for (const taskId of this.#byTask.keys()) {
      if (this.#byTask.size <= this.#maxSize * (1 - EVICTED_FRACTION)) return;
      this.#remove(taskId);
    }
  }

  #remove(taskId: string): void {
    const suspension = this.#byTask.get(taskId);
    if (suspension === undefined) return;
    this.#byTask.delete(taskId);
    this.#markWoken(suspension);
  }

  #markWoken(suspension: ResumableSuspension): void {
    const { workerId, startedAtMs, awaitingWake } = suspension.process;
    if (awaitingWake.delete(suspension) && awaitingWake.size === 0) {
      this.#processes.delete(processKey(workerId, startedAtMs));
    }
  }
}

function processKey(workerId: string, startedAtMs: number): string {
  return `${workerId} ${startedAtMs}`;
}
