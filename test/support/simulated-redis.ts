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
import type { StoredDeadlines, EndedTasks } from "../../src/queue/redis/reader.js";
import type { ApplyOutcome } from "../../src/queue/redis/apply/apply-outcome.js";
import type { CommittedEntry } from "../../src/queue/state/committed-entry.js";
import {
  AppliedIndexMismatch,
  RedisBehind,
  RedisUnavailable,
} from "../../src/queue/redis/errors.js";
import type { Applier } from "../../src/queue/leader/redis-sync.js";
import { turns } from "./queue-fixtures.js";
import { ENDED, type State, type Stored, TaskStates } from "./task-states.js";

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
  readsAt: number | undefined;
  readonly #states = new TaskStates();
  /** State after each entry, so that writes can be lost. */
  readonly #history = new Map<number, State>([[0, new Map()]]);
  readonly #operations = new Map<number, Map<string, number>>();

  get index(): number {
    return this.#states.index;
  }

  /** Simulates a restart that loses the writes after `index`. */
  forgetAfter(index: number): void {
    const back = Math.min(index, this.#states.index);
    this.#states.tasks = structuredClone(this.#history.get(back) ?? new Map<string, Stored>());
    this.#states.operations = new Map(this.#operations.get(back) ?? []);
    this.#states.index = back;
  }

  appliedIndex(): Promise<number> {
    return this.#call(() => this.#states.index);
  }

  prove(): Promise<void> {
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
  get #shown(): TaskStates {
    if (this.readsAt === undefined) return this.#states;
    const shown = new TaskStates();
    shown.index = this.readsAt;
    shown.tasks = this.#history.get(this.readsAt) ?? shown.tasks;
    return shown;
  }

  async reflecting<T>(index: number, read: () => Promise<T>): Promise<T> {
    // Both reads are issued together, as in the real reader, so that the same server handles them.
    const [shown, found] = await Promise.all([this.#call(() => this.#shown.index), read()]);
    if (shown < index) throw new RedisBehind(shown, index);
    return found;
  }

  pendingLines(after: string, limit: number): Promise<readonly string[]> {
    return this.#call(() => namesAfter(this.#shown.allPending().map(lineName), after, limit));
  }

  readLine({ line, flows, scan, ordered }: LineQuery): Promise<LinePage> {
    return this.#call(() => {
      const shown = this.#shown;
      const all = shown.allPending().filter((task) => lineName(task) === line);
      const page = (key: string, after: number, limit: number): FlowPage => {
        const tasks = all.filter((task) => keyOf(task) === key && task.sequence > after);
        return { key, tasks: tasks.slice(0, limit), hasMore: tasks.length > limit };
      };
      const keys = scan === undefined ? [] : namesAfter(all.map(keyOf), scan.afterKey, scan.limit);
      return {
        flows: flows.map(({ key, afterSequence, limit }) => page(key, afterSequence, limit)),
        scanned: keys.map((key) => {
          const first = page(key, -1, 1);
          const heads = first.tasks.filter(
            ({ id, queue }) => shown.unfinishedOf(queue, key)[0] === id,
          );
          return ordered ? { ...first, tasks: heads } : first;
        }),
      };
    });
  }

  keyHeads(keys: readonly QueueKey[]): Promise<readonly KeyHead[]> {
    return this.#call(() =>
      keys.flatMap(({ queue, key }) => {
        const [id = ""] = this.#shown.unfinishedOf(queue, key);
        const task = this.#shown.pending(id);
        const isPending = this.#shown.tasks.get(id)?.status === TaskStatus.PENDING;
        return task === undefined ? [] : { task, isPending };
      }),
    );
  }

  nextScheduledAtMs(): Promise<number | undefined> {
    return this.#call(() => {
      const times = [...this.#shown.tasks.values()]
        .filter(({ status }) => status === TaskStatus.SCHEDULED)
        .map(({ runAtMs }) => runAtMs);
      return times.length === 0 ? undefined : Math.min(...times);
    });
  }

  deadlines(nowMs: number, limit: number): Promise<StoredDeadlines> {
    return this.#call(() => {
      const live = [...this.#shown.tasks]
        .filter(([, { status, deadlineAtMs }]) => deadlineAtMs > 0 && !ENDED.has(status))
        .sort(([, a], [, b]) => a.deadlineAtMs - b.deadlineAtMs);
      const overdue = live.filter(([, { deadlineAtMs }]) => deadlineAtMs <= nowMs);
      const next = live[overdue.length]?.[1].deadlineAtMs;
      return { overdue: overdue.slice(0, limit).map(([id]) => id), nextMs: next };
    });
  }

  isSettling(): Promise<boolean> {
    return this.#call(() => false);
  }

  holders(keys: readonly string[]): Promise<ReadonlyMap<string, string>> {
    return this.#call(() => {
      return new Map(
        keys
          .map((key) => [key, this.#shown.holder(key) ?? ""] as const)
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

  ended(): Promise<readonly EndedTasks[]> {
    return this.#call(() => []);
  }

  getTask(): Promise<undefined> {
    return this.#call(() => undefined);
  }

  existing(ids: readonly string[]): Promise<ReadonlySet<string>> {
    return this.#call(() => new Set(ids.filter((id) => this.#shown.tasks.has(id))));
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
    const answer = work();
    await turns(1);
    if (this.responsesToLose > 0) {
      this.responsesToLose -= 1;
      throw new RedisUnavailable(new Error("timeout"));
    }
    return answer;
  }
}
