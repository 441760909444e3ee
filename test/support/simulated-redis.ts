// An in-memory model of Redis for the leader. It applies entries in order and reports their outcomes, and can
// go down or lose responses and writes.
import { TaskStatus } from "../../src/gen/mesh/v1/task.js";
import type { LeaderReader } from "../../src/queue/leader/leader.js";
import {
  type FlowPage,
  type KeyHead,
  keyOf,
  lineName,
  type LinePage,
  type LineQuery,
  type QueueKey,
} from "../../src/queue/task/backlog-query.js";
import type { StoredDeadlines, FinishedTaskSet } from "../../src/queue/redis/reader.js";
import type { ApplyOutcome } from "../../src/queue/redis/apply/apply-outcome.js";
import type { CommittedEntry } from "../../src/queue/state/committed-entry.js";
import {
  AppliedIndexMismatch,
  RedisBehind,
  RedisUnavailable,
} from "../../src/queue/redis/errors.js";
import type { Applier } from "../../src/queue/leader/redis-pipeline/redis-sync.js";
import { turns } from "./queue-fixtures.js";
import { FINISHED, type State, type StoredTask, TaskStates } from "./task-states.js";

function namesAfter(names: readonly string[], after: string, limit: number): string[] {
  return [...new Set(names)]
    .filter((name) => name > after)
    .sort()
    .slice(0, limit);
}

export class SimulatedRedis implements Applier, LeaderReader {
  down = false;
  calls = 0;
  /** Number of upcoming calls that take effect but lose their response. */
  responsesToLose = 0;
  /** If set, reads are served by a stale server that is stuck at this index. */
  staleReadIndex: number | undefined;
  readonly #states = new TaskStates();
  /** State after each entry, so that writes can be lost. */
  readonly #history = new Map<number, State>([[0, new Map()]]);
  readonly #operations = new Map<number, Map<string, number>>();

  get index(): number {
    return this.#states.index;
  }

  /** Simulates a restart that loses the writes after `index`. */
  loseWritesAfter(index: number): void {
    const lastIndex = Math.min(index, this.#states.index);
    this.#states.tasks = structuredClone(
      this.#history.get(lastIndex) ?? new Map<string, StoredTask>(),
    );
    this.#states.operations = new Map(this.#operations.get(lastIndex) ?? []);
    this.#states.index = lastIndex;
  }

  appliedIndex(): Promise<number> {
    return this.#call(() => this.#states.index);
  }

  checkPermissions(): Promise<void> {
    return this.#call(() => undefined);
  }

  apply(entries: readonly CommittedEntry[]): Promise<readonly ApplyOutcome[]> {
    return this.#call(() => {
      const first = entries[0]?.index ?? 0;
      if (first !== this.#states.index + 1) {
        throw new AppliedIndexMismatch(this.#states.index, first - 1);
      }
      return entries.map((entry) => {
        const outcome = this.#states.apply(entry);
        this.#history.set(entry.index, structuredClone(this.#states.tasks));
        this.#operations.set(entry.index, new Map(this.#states.operations));
        return outcome;
      });
    });
  }

  /** The state on the server that serves reads. */
  get #readState(): TaskStates {
    if (this.staleReadIndex === undefined) return this.#states;
    const readState = new TaskStates();
    readState.index = this.staleReadIndex;
    readState.tasks = this.#history.get(this.staleReadIndex) ?? readState.tasks;
    return readState;
  }

  async readAtIndex<T>(index: number, read: () => Promise<T>): Promise<T> {
    // Both reads are issued together, as in the real reader, so that the same server handles them.
    const [readState, found] = await Promise.all([this.#call(() => this.#readState.index), read()]);
    if (readState < index) throw new RedisBehind(readState, index);
    return found;
  }

  pendingLines(after: string, limit: number): Promise<readonly string[]> {
    return this.#call(() => namesAfter(this.#readState.allPending().map(lineName), after, limit));
  }

  readLine({ line, flows, scan, ordered }: LineQuery): Promise<LinePage> {
    return this.#call(() => {
      const readState = this.#readState;
      const all = readState.allPending().filter((task) => lineName(task) === line);
      const page = (key: string, after: number, limit: number): FlowPage => {
        const tasks = all.filter((task) => keyOf(task) === key && task.sequence > after);
        return { key, tasks: tasks.slice(0, limit), hasMore: tasks.length > limit };
      };
      const keys = scan === undefined ? [] : namesAfter(all.map(keyOf), scan.afterKey, scan.limit);
      return {
        flows: flows.map(({ key, afterSequence, limit }) =>
          page(key, afterSequence as number, limit),
        ),
        scanned: keys.map((key) => {
          const first = page(key, -1, 1);
          const heads = first.tasks.filter(
            ({ id, queue }) => readState.unfinishedOf(queue, key)[0] === id,
          );
          return ordered ? { ...first, tasks: heads } : first;
        }),
      };
    });
  }

  keyHeads(keys: readonly QueueKey[]): Promise<readonly KeyHead[]> {
    return this.#call(() =>
      keys.flatMap(({ queue, key }) => {
        const [id = ""] = this.#readState.unfinishedOf(queue, key);
        const task = this.#readState.pending(id);
        const isPending = this.#readState.tasks.get(id)?.status === TaskStatus.PENDING;
        return task === undefined ? [] : { task, isPending };
      }),
    );
  }

  nextScheduledAtMs(): Promise<number | undefined> {
    return this.#call(() => {
      const times = [...this.#readState.tasks.values()]
        .filter(({ status }) => status === TaskStatus.SCHEDULED)
        .map(({ runAtMs }) => runAtMs);
      return times.length === 0 ? undefined : Math.min(...times);
    });
  }

  deadlines(nowMs: number, limit: number): Promise<StoredDeadlines> {
    return this.#call(() => {
      const live = [...this.#readState.tasks]
        .filter(([, { status, deadlineAtMs }]) => deadlineAtMs > 0 && !FINISHED.has(status))
        .sort(([, a], [, b]) => a.deadlineAtMs - b.deadlineAtMs);
      const overdue = live.filter(([, { deadlineAtMs }]) => deadlineAtMs <= nowMs);
      const next = live[overdue.length]?.[1].deadlineAtMs;
      return { overdue: overdue.slice(0, limit).map(([id]) => id), nextMs: next };
    });
  }

  isSettling(): Promise<boolean> {
    return this.#call(() => false);
  }

  uniqueKeyOwners(keys: readonly string[]): Promise<ReadonlyMap<string, string>> {
    return this.#call(() => {
      return new Map(
        keys
          .map((key) => [key, this.#readState.uniqueKeyOwner(key) ?? ""] as const)
          .filter(([, id]) => id !== ""),
      );
    });
  }

  memory(): Promise<undefined> {
    return Promise.resolve(undefined);
  }

  reclaimable(): Promise<never> {
    return Promise.reject(new Error("the simulation has no memory limit"));
  }

  byteCutoff(): Promise<never> {
    return Promise.reject(new Error("the simulation has no size limits"));
  }

  finishedSets(): Promise<readonly FinishedTaskSet[]> {
    return this.#call(() => []);
  }

  getTask(): Promise<undefined> {
    return this.#call(() => undefined);
  }

  existing(ids: readonly string[]): Promise<ReadonlySet<string>> {
    return this.#call(() => new Set(ids.filter((id) => this.#readState.tasks.has(id))));
  }

  newestWithKey(): Promise<ReadonlyMap<string, string>> {
    return this.#call(() => new Map<string, string>());
  }

  idempotent(): Promise<ReadonlyMap<string, string>> {
    return this.#call(() => new Map<string, string>());
  }

  async #call<T>(work: () => T): Promise<T> {
    this.calls += 1;
    await turns(1);
    if (this.down) throw new RedisUnavailable(new Error("down"));
    const result = work();
    await turns(1);
    if (this.responsesToLose > 0) {
      this.responsesToLose -= 1;
      throw new RedisUnavailable(new Error("timeout"));
    }
    return result;
  }
}
