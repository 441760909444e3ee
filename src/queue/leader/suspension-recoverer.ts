// Wakes the tasks that a worker suspended shortly before it went away. Their runs may have been waiting
// for a native timer or for I/O, which only a replay starts again. The wake event is in the log, so a
// later leader does not repeat it.
import { STEP_LIMITS } from "../../contract/input/request-limits.js";
import type { QueueChange } from "../../contract/worker-protocol.js";
import {
  PROVISIONAL_MS,
  type ResumableSuspension,
  type ResumableSuspensions,
  type WorkerProcess,
} from "../state/resumable-suspensions.js";
import type { WorkerDirectory } from "./worker-directory.js";

/** How long a worker may take to attach again, for example to a new leader. */
export const REATTACH_MS = 2_000;

export interface SuspensionRecovererParts {
  readonly suspensions: Pick<ResumableSuspensions, "get" | "processes">;
  readonly workers: Pick<WorkerDirectory, "get">;
  /** Commits the wake events. */
  readonly wake: (suspensions: readonly ResumableSuspension[]) => Promise<unknown>;
  /** The time of the last entry before this term: workers are not known to have lived any longer. */
  readonly previousTermEndMs: number;
  readonly now: () => number;
  readonly slackMs?: (() => number) | undefined;
}

interface Presence {
  /** When the process was last known to be alive. */
  aliveAtMs: number;
  /** When this leader first missed it. */
  missedAtMs: number | undefined;
  /** It is gone, and none of its suspensions was provisional then. */
  isRecovered: boolean;
}

export class SuspensionRecoverer {
  readonly #parts: SuspensionRecovererParts;
  readonly #presence = new WeakMap<WorkerProcess, Presence>();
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
      const presence = this.#presenceOf(process);
      if (!this.#isGone(process, presence, nowMs) || presence.isRecovered || this.#isWaking)
        continue;
      const before = due.length;
      for (const suspension of process.unwoken) {
        if (due.length >= STEP_LIMITS.stepsPerCall) break;
        if (suspension.atMs + PROVISIONAL_MS >= presence.aliveAtMs) due.push(suspension);
      }
      presence.isRecovered = due.length === before && due.length < STEP_LIMITS.stepsPerCall;
    }
    if (due.length === 0) return;
    this.#isWaking = true;
    // After a failure they are still listed, for the next sweep or the next leader.
    const done = (): void => void (this.#isWaking = false);
    wake(due).then(done, done);
  }

  /** A suspension may be committed after its process has gone. */
  committed(changes: readonly QueueChange[]): void {
    for (const change of changes) {
      if (change.kind !== "released") continue;
      const suspension = this.#parts.suspensions.get(change.release.taskId);
      if (suspension !== undefined) this.#presenceOf(suspension.process).isRecovered = false;
    }
  }

  #presenceOf(process: WorkerProcess): Presence {
    let presence = this.#presence.get(process);
    if (presence === undefined) {
      // The previous leader may have missed it just before its term ended.
      const aliveAtMs = this.#parts.previousTermEndMs - REATTACH_MS;
      presence = { aliveAtMs, missedAtMs: undefined, isRecovered: false };
      this.#presence.set(process, presence);
    }
    return presence;
  }

  #isGone({ workerId, startedAtMs }: WorkerProcess, presence: Presence, nowMs: number): boolean {
    const worker = this.#parts.workers.get(workerId);
    if (worker?.connected === true && !worker.silent) {
      if (worker.hello.startedAtMs !== startedAtMs) return true;
      presence.aliveAtMs = nowMs;
      presence.missedAtMs = undefined;
      presence.isRecovered = false;
      return false;
    }
    presence.missedAtMs ??= nowMs;
    return nowMs - presence.missedAtMs >= REATTACH_MS + (this.#parts.slackMs?.() ?? 0);
  }
}
