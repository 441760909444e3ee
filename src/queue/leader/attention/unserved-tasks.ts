// Finds the pending tasks that no worker can run. It reads the backlog's index in Redis, so its cost depends on the
// number of lines (see backlog-query.ts) and not on the number of tasks. Each leader term has its own instance.
import { DEFAULT_WORKER_WAIT_MS } from "../../../contract/resources/queue.js";
import { isEligible } from "../../balancing/policy.js";
import type { Availability, WorkerRoster } from "../supervisor/worker-roster.js";
import type { TaskReader } from "../../redis/reader.js";
import type { QueueMachine } from "../../state/queue-machine.js";
import { type LineId, lineName, parseLineName } from "../../task/backlog-query.js";
import { countText, type Problem, ProblemGroups } from "./problems.js";

const PAGE_SIZE = 500;
const MAX_LINES = 20_000;

export interface UnservedParts {
  readonly roster: WorkerRoster;
  readonly machine: Pick<QueueMachine, "queues" | "types">;
  readonly reader: Pick<TaskReader, "pendingLines" | "lineSizes">;
  readonly now: () => number;
}

export function workerWaitMsOf({ queues }: Pick<QueueMachine, "queues">, queue: string): number {
  return queues.get(queue)?.limits?.workerWaitMs ?? DEFAULT_WORKER_WAIT_MS;
}

export class UnservedTasks {
  /** As of the last successful scan. */
  problems: Problem[] = [];
  readonly #parts: UnservedParts;
  /** Since when each line has had no worker. Any other line was empty, paused or served at the last scan. */
  #sinceMs = new Map<string, number>();
  #scannedAtMs = 0;

  constructor(parts: UnservedParts) {
    this.#parts = parts;
  }

  /** Updates `problems`, and returns every line that has pending tasks. @throws RedisUnavailable */
  async scan(): Promise<readonly LineId[]> {
    const { roster, machine, reader, now } = this.#parts;
    const nowMs = now();
    const lines: LineId[] = [];
    const sinceByLine = new Map<string, number>();
    const groups = new ProblemGroups();
    for (let after: string | undefined = ""; after !== undefined && lines.length < MAX_LINES;) {
      const names: readonly string[] = await reader.pendingLines(after, PAGE_SIZE);
      after = names[PAGE_SIZE - 1];
      const page = names.map(parseLineName);
      lines.push(...page);
      const available = roster.available();
      const unserved = page.filter(
        (line) =>
          !machine.queues.isPaused(line.queue, line.type) &&
          !available.some((one) => isEligible(one, line)),
      );
      if (unserved.length === 0) continue;
      const sizes = await reader.lineSizes(unserved.map(lineName));
      const recent = roster.availableAfter(this.#scannedAtMs);
      for (const [at, line] of unserved.entries()) {
        const [pending = 0, dueAtMs = 0] = sizes[at] ?? [];
        if (pending === 0) continue;
        const sinceMs = this.#unservedSinceMs(line, dueAtMs, recent);
        sinceByLine.set(lineName(line), sinceMs);
        const { queue, type, requires } = line;
        if (nowMs - sinceMs < workerWaitMsOf(machine, queue)) continue;
        const labels = requires.length === 0 ? "" : ` with the label ${requires.join(" and ")}`;
        const message = `queue ${queue} has no worker${labels} for type "${type}"`;
        const filter = { status: "pending", queue, type };
        groups.add(message, pending, sinceMs, () => ({
          kind: "no-worker",
          message,
          queue,
          type,
          filter,
        }));
      }
    }
    this.#sinceMs = sinceByLine;
    this.#scannedAtMs = nowMs;
    this.problems = groups
      .describe(({ message, count }) => `${message}: ${countText(count, "task")} pending`)
      .sort((a, b) => b.count - a.count);
    return lines;
  }

  #unservedSinceMs(line: LineId, dueAtMs: number, recent: readonly Availability[]): number {
    const { roster, machine } = this.#parts;
    // The log shows when external workers left. A node may have served the line until the election.
    const isRecorded = machine.types.get(line.type)?.external === true;
    return Math.max(
      this.#sinceMs.get(lineName(line)) ?? Math.max(dueAtMs, this.#scannedAtMs),
      isRecorded ? 0 : roster.termStartMs,
      ...recent.filter(({ worker }) => isEligible(worker, line)).map((one) => one.availableAtMs),
    );
  }
}
