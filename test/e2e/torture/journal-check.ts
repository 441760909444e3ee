// Checks the handlers' journal against the guarantee that a task has one owner at a time.
import type { JournalLine } from "../../support/journal.js";

/** One run of a handler. Times are of the machine's monotonic clock, in nanoseconds. */
interface Run {
  readonly fence: number;
  readonly pid: number;
  readonly startedNs: bigint;
  /** Time of its last start or "running" event. */
  lastSeenNs: bigint;
  /** When it finished or was aborted. Undefined if its process or thread was killed first. */
  stoppedNs: bigint | undefined;
  isFinished: boolean;
}

/** A time during which a process was frozen. */
export interface Freeze {
  readonly pid: number;
  readonly fromNs: bigint;
  readonly toNs: bigint;
}

/** A guarantee that was violated for a task. */
export interface Violation {
  readonly id: string;
  readonly message: string;
}

export class JournalChecker {
  readonly #lines: readonly JournalLine[];
  readonly #runs = new Map<string, Run[]>();

  constructor(lines: readonly JournalLine[]) {
    this.#lines = lines;
    for (const line of lines) this.#record(line);
  }

  /** Formats a task's events in time order, with milliseconds since the first. */
  timeline(id: string): string[] {
    const lines = this.#lines.filter((line) => line.id === id && line.event !== "running");
    lines.sort((a, b) => Number(BigInt(a.atNs) - BigInt(b.atNs)));
    const firstNs = BigInt(lines[0]?.atNs ?? 0);
    return lines.map(({ event, pid, fence, attempt, atNs, reason = "" }) => {
      const ms = (Number(BigInt(atNs) - firstNs) / 1e6).toFixed(1).padStart(9);
      return `${ms} ms  process ${pid}  fence ${fence}  attempt ${attempt}  ${event} ${reason}`;
    });
  }

  /** Whether any run of the task finished. */
  hasFinished(id: string): boolean {
    return this.#runs.get(id)?.some(({ isFinished }) => isFinished) ?? false;
  }

  /**
   * Returns the tasks that were assigned again after they had completed.
   *
   * @param records each task's status, and the fence of the assignment that completed it
   */
  runsAfterCompletion(
    records: ReadonlyMap<string, { readonly status: string; readonly fence: number | null }>,
  ): Violation[] {
    return [...this.#runs].flatMap(([id, runs]) => {
      const { status, fence } = records.get(id) ?? { status: "", fence: null };
      if (status !== "completed" || fence === null) return [];
      const late = runs.filter((run) => run.fence > fence);
      return late.map((run) => ({
        id,
        message: `run ${run.fence} began, and run ${fence} had completed it`,
      }));
    });
  }

  /**
   * Returns the tasks that two handlers ran at the same time. A frozen process is aborted only when it resumes.
   * It does nothing until then, so it does not count as an owner.
   */
  overlaps(freezes: readonly Freeze[]): Violation[] {
    const found: Violation[] = [];
    for (const [id, runs] of this.#runs) {
      const inOrder = [...runs].sort((a, b) => a.fence - b.fence);
      inOrder.forEach((run, index) => {
        const next = inOrder[index + 1];
        if (next === undefined) return;
        // A run whose process or unresponsive thread was killed lasted until its last event.
        const stoppedNs = run.stoppedNs ?? run.lastSeenNs;
        if (stoppedNs <= next.startedNs) return;
        // Only a run that started before the freeze is exempt. A resumed process must detect that it lost the
        // lease.
        const wasFrozen = freezes.some(
          ({ pid, fromNs, toNs }) =>
            pid === run.pid &&
            run.startedNs <= fromNs &&
            fromNs <= next.startedNs &&
            next.startedNs <= toNs,
        );
        if (wasFrozen) return;
        const overlapMs = Number(stoppedNs - next.startedNs) / 1e6;
        found.push({
          id,
          message: `run ${run.fence} stopped ${overlapMs} ms after run ${next.fence} began`,
        });
      });
    }
    return found;
  }

  #record({ event, id, fence, pid, atNs }: JournalLine): void {
    const runs = this.#runs.get(id) ?? [];
    this.#runs.set(id, runs);
    const run = runs.find((one) => one.fence === fence);
    const seenNs = BigInt(atNs);
    if (event === "started") {
      runs.push({
        fence,
        pid,
        startedNs: seenNs,
        lastSeenNs: seenNs,
        stoppedNs: undefined,
        isFinished: false,
      });
    } else if (event === "running") {
      if (run !== undefined) run.lastSeenNs = seenNs;
    } else if (run !== undefined) {
      run.stoppedNs ??= BigInt(atNs);
      if (event === "ended") run.isFinished = true;
    }
  }
}
