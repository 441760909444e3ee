// Retries a task with its dependents, and cancels a task with its descendants. Both take several log
// entries, in an order that lets a repeated call finish what an interrupted one began.
import { setTimeout as sleep } from "node:timers/promises";
import { QueueError } from "../../contract/errors.js";
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import { isEnd } from "../../contract/resources/task.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { CancelTaskRequest, RetryTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { definitionOf, type RunState } from "../../queue/redis/records/run-state.js";
import type { IndexedTask } from "../../queue/redis/search/sequence-index.js";
import { familyNotSupported } from "../../queue/state/definition-rules.js";
import { FAMILY_SINCE } from "../../queue/state/mesh-version.js";
import type { RaftNode } from "../../raft/index.js";
import { unavailable } from "../reads/task-reads.js";
import type { TaskChanges, TaskChangesOptions } from "./task-changes.js";

const TASKS_PER_ENTRY = SEARCH_LIMITS.ids;
/** How long to let a failure spread before looking for its dependents again. */
const SETTLE_PAUSE_MS = 50;

export interface FamilyChangesOptions extends TaskChangesOptions {
  readonly raft: Pick<RaftNode, "status">;
  readonly changes: TaskChanges;
}

export class FamilyChanges {
  readonly #options: FamilyChangesOptions;
  /** A large change outlasts a client's try. The next try joins it. */
  readonly #inFlight = new Map<string, Promise<Task>>();

  constructor(options: FamilyChangesOptions) {
    this.#options = options;
  }

  /** Youngest first and the task itself last: nothing runs early, and the rest can still be found. */
  retry(request: RetryTaskRequest): Promise<Task> {
    const { leadership, changes } = this.#options;
    return this.#once("dependents", request.operation, async () => {
      const { operations } = leadership.requireLeader();
      const ids = [...(await this.#dependents(request))];
      while (ids.length > 0) {
        await operations.runPart(changes.retryCommand(ids.splice(-TASKS_PER_ENTRY), false));
      }
      return changes.retry(request);
    });
  }

  /** Parents first, so that they stop submitting children. */
  cancel(request: CancelTaskRequest): Promise<Task> {
    const { reader, changes } = this.#options;
    const { id, operation, within } = request;
    return this.#once("descendants", operation, async () => {
      const before = await changes.cancel(request).catch(async (error: unknown) => {
        const hasEnded = error instanceof QueueError && error.code === "already_ended";
        const task = hasEnded ? await this.#read(() => reader.getTask(id)) : undefined;
        if (task === undefined) throw error;
        return task;
      });
      await this.#cancelBelow(id, within?.queues);
      return (await this.#read(() => reader.getTask(id))) ?? before;
    });
  }

  async #once(
    field: string,
    operation: Operation | undefined,
    change: () => Promise<Task>,
  ): Promise<Task> {
    this.#options.leadership.requireLeader();
    if (this.#options.version() < FAMILY_SINCE) throw familyNotSupported(field);
    const key = JSON.stringify([operation?.id, operation?.fingerprint]);
    const running = this.#inFlight.get(key) ?? change().finally(() => this.#inFlight.delete(key));
    this.#inFlight.set(key, running);
    return running;
  }

  /** Empty if this call will not retry the task itself. */
  async #dependents({ id, operation, within }: RetryTaskRequest): Promise<readonly string[]> {
    const { leadership, reader } = this.#options;
    while (leadership.requireLeader().operations.isNew(operation)) {
      const root = (await this.#states([id])).get(id);
      if (root === undefined || !(await this.#isRetryable(root))) break;
      const found = await this.#read((index) =>
        reader.family.cancelledBy(id, root, index, within?.queues),
      );
      if (found.isComplete) return found.ids;
      await sleep(SETTLE_PAUSE_MS);
    }
    return [];
  }

  async #isRetryable(state: RunState): Promise<boolean> {
    if (state.status !== TaskStatus.DEAD && state.status !== TaskStatus.CANCELLED) return false;
    const { uniqueKey } = definitionOf(state);
    return (
      uniqueKey === "" ||
      (await this.#read(() => this.#options.reader.holders([uniqueKey]))).size === 0
    );
  }

  async #cancelBelow(id: string, queues: readonly string[] | undefined): Promise<void> {
    const { leadership, reader } = this.#options;
    const { operations, recall } = leadership.requireLeader();
    // Parents, each with the sequence after which its children are unread. Sequences rule out cycles.
    const stack = parentsAmong(await this.#states([id]));
    const unfinished: string[] = [];
    while (stack.length > 0 || unfinished.length > 0) {
      const parent = unfinished.length < TASKS_PER_ENTRY ? stack.pop() : undefined;
      if (parent === undefined) {
        const taskIds = unfinished.splice(0, TASKS_PER_ENTRY);
        const { known } = await operations.runPart({ $case: "cancel", value: { taskIds } });
        await recall.ofCancelled(taskIds, known.index);
        stack.push(...parentsAmong(await this.#states(taskIds)));
        continue;
      }
      const { tasks, exhausted } = await this.#read(() =>
        reader.family.children(parent.id, parent.sequence, TASKS_PER_ENTRY),
      );
      const last = tasks.at(-1);
      if (!exhausted && last !== undefined) stack.push({ ...parent, sequence: last.sequence });
      const states = await this.#states(tasks.map((task) => task.id));
      const reached = [...states].filter(([, { queue }]) => queues?.includes(queue) !== false);
      stack.push(...parentsAmong(reached.filter(([, { status }]) => isEnd(status))));
      unfinished.push(...reached.flatMap(([child, { status }]) => (isEnd(status) ? [] : [child])));
    }
  }

  #states(ids: readonly string[]): Promise<ReadonlyMap<string, RunState>> {
    return this.#read(() => this.#options.reader.getStates(ids));
  }

  /** Reads once Redis reflects everything that is committed. */
  async #read<T>(read: (index: number) => Promise<T>): Promise<T> {
    const { raft, changes, reader } = this.#options;
    const { commit } = raft.status();
    await changes.reflected(
      commit,
      "Redis is behind the log: repeat the call to finish the change",
    );
    try {
      return await reader.reflecting(commit, () => read(commit));
    } catch (error) {
      throw unavailable(error);
    }
  }
}

function parentsAmong(states: Iterable<readonly [string, RunState]>): IndexedTask[] {
  return [...states].flatMap(([id, { sequence, options }]) =>
    options.children === undefined ? [] : [{ id, sequence }],
  );
}
