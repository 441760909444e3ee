// Wakes the tasks that a worker of release 0.6 suspended shortly before it exited. Their runs may have been waiting for a
// native timer or for I/O, which only a replay restarts. The wake event is in the log, so a later leader does
// not repeat it.
import { STEP_LIMITS } from "../../../contract/input/request-limits.js";
import type { QueueChange } from "../../../contract/worker-protocol.js";
import {
  PROVISIONAL_MS,
  type ResumableSuspension,
  type ResumableSuspensions,
  type WorkerProcess,
} from "../../state/resumable-suspensions.js";
import type { WorkerDirectory } from "../scheduler/worker-directory.js";

/** How long a worker may take to attach again, for example to a new leader. */
export const REATTACH_MS = 2_000;

export interface SuspensionRecovererParts {
  readonly suspensions: Pick<ResumableSuspensions, "get" | "processes">;
  readonly workers: Pick<WorkerDirectory, "get">;
  /** Commits the wake events. */
  readonly wake: (suspensions: readonly ResumableSuspension[]) => Promise<unknown>;
  /** The time of the last entry before this term. Workers are not known to have been alive after it. */
  readonly previousTermEndMs: number;
  readonly now: () => number;
  readonly slackMs?: (() => number) | undefined;
}

interface Liveness {
  /** When the process was last known to be alive. */
  aliveAtMs: number;
  /** When this leader first found the process missing. */
  missingSinceMs: number | undefined;
  /** Whether the process has exited and none of its provisional suspensions is left to wake. */
  isRecovered: boolean;
}

export class SuspensionRecoverer {
  readonly #parts: SuspensionRecovererParts;
  readonly #liveness = new WeakMap<WorkerProcess, Liveness>();
  #isWaking = false;

  constructor(parts: SuspensionRecovererParts) {
    this.#parts = parts;
  }

  /** Call it at short intervals. It keeps one batch of wake events in flight. */
  sweep(): void {
    const { suspensions, now, wake } = this.#parts;
    const nowMs = now();
    const due: ResumableSuspension[] = [];
    for (const process of suspensions.processes()) {
      const liveness = this.#livenessOf(process);
      if (!this.#hasExited(process, liveness, nowMs) || liveness.isRecovered || this.#isWaking)
        continue;
      const dueBefore = due.length;
      for (const suspension of process.awaitingWake) {
        if (due.length >= STEP_LIMITS.stepsPerCall) break;
        if (suspension.atMs + PROVISIONAL_MS >= liveness.aliveAtMs) due.push(suspension);
      }
      liveness.isRecovered = due.length === dueBefore && due.length < STEP_LIMITS.stepsPerCall;
    }
    if (due.length === 0) return;
    this.#isWaking = true;
    // If the commit fails, the suspensions stay listed for the next sweep or the next leader.
    const onSettled = (): void => void (this.#isWaking = false);
    wake(due).then(onSettled, onSettled);
  }

  /** Rechecks the process of each new suspension, which may commit after that process has exited. */
  committed(changes: readonly QueueChange[]): void {
    for (const change of changes) {
      if (change.kind !== "released") continue;
      const suspension = this.#parts.suspensions.get(change.release.taskId);
      if (suspension !== undefined) this.#livenessOf(suspension.process).isRecovered = false;
    }
  }

  #livenessOf(process: WorkerProcess): Liveness {
    let liveness = this.#liveness.get(process);
    if (liveness === undefined) {
      // The process may have disappeared just before the previous leader's term ended.
      const aliveAtMs = this.#parts.previousTermEndMs - REATTACH_MS;
      liveness = { aliveAtMs, missingSinceMs: undefined, isRecovered: false };
      this.#liveness.set(process, liveness);
    }
    return liveness;
  }

  #hasExited({ workerId, startedAtMs }: WorkerProcess, liveness: Liveness, nowMs: number): boolean {
    const worker = this.#parts.workers.get(workerId);
    if (worker?.connected === true && !worker.silent) {
      if (worker.hello.startedAtMs !== startedAtMs) return true;
      liveness.aliveAtMs = nowMs;
      liveness.missingSinceMs = undefined;
      liveness.isRecovered = false;
      return false;
    }
    liveness.missingSinceMs ??= nowMs;
    return nowMs - liveness.missingSinceMs >= REATTACH_MS + (this.#parts.slackMs?.() ?? 0);
  }
}
