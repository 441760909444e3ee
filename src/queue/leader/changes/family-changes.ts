// Retries a task with its dependents or dead children, and cancels a task with its descendants. These can take
// several log entries, in an order that lets a repeated call finish what an interrupted one began.
import { setTimeout as sleep } from "node:timers/promises";
import { QueueError, requireThat } from "../../../contract/errors.js";
import { SEARCH_LIMITS } from "../../../contract/input/request-limits.js";
import type { Operation } from "../../../gen/mesh/v1/operation.js";
import { type Task, TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { ChangeTasksRequest } from "../../../gen/mesh/v1/task_selection.js";
import type { CancelTaskRequest, RetryTaskRequest } from "../../../gen/mesh/v1/task_service.js";
import { definitionOf, type RunState } from "../../redis/records/run-state.js";
import type { IndexedTask } from "../../redis/search/sequence-index.js";
import { uniqueKeyOf } from "../../state/definition-rules.js";
import type { TaskChanges, TaskChangesOptions } from "./task-changes.js";
import { deadDescendants } from "../../redis/steps/dead-children.js";
import { isRolledBack } from "../../redis/steps/rolled-back-parents.js";
import { submissionIndex } from "../../state/committed-entry.js";
import { newOperation } from "../../../rpc/transport/operation-id.js";

const TASKS_PER_ENTRY = SEARCH_LIMITS.ids;
/** Branches that are cancelled concurrently share log entries. */
const BRANCHES_IN_FLIGHT = 32;
/** How long to let a failure propagate before searching for its dependents again. */
const SETTLE_DELAY_MS = 50;

export interface FamilyChangesOptions extends Pick<
  TaskChangesOptions,
  "leadership" | "reader" | "commitIndex"
> {
  readonly changes: TaskChanges;
}

type RetryCall = Pick<RetryTaskRequest, "operation" | "within">;

export interface RetryPlan {
  /** The relatives, in the order in which to retry them. */
  readonly ids: readonly string[];
  /** The log index up to which they were read. */
  readonly readAt?: number;
}

interface Parent extends IndexedTask {
  /** The entry that started its rollback, or Infinity. */
  readonly rollbackIndex: number;
}

interface CancelledDescendants {
  /** Children before their parents, and siblings in submission order. */
  readonly ids: readonly string[];
  /** The descendants that have completed or were already retried. Their dependents may still be cancelled. */
  readonly intact: readonly string[];
  readonly isSettled: boolean;
}

export class FamilyChanges {
  readonly #options: FamilyChangesOptions;
  /** A large change can outlast a client's timeout. The resend then waits for the same promise. */
  readonly #inFlight = new Map<string, Promise<unknown>>();

  constructor(options: FamilyChangesOptions) {
    this.#options = options;
  }

  /** Retries the task itself last, so that nothing runs early and a repeated call can still find the rest. */
  async retry(request: RetryTaskRequest): Promise<Task> {
    await this.#options.changes.checkRetry(request);
    return this.retryWithRelatives([request.id], request, ({ readAt }) =>
      this.#options.changes.retry(request, { descendantsReadAt: readAt }),
    );
  }

  /** Retries a task's failed steps and dead descendants. It takes one command unless they exceed an entry. */
  async retryFailed(request: RetryTaskRequest): Promise<Task> {
    const { leadership, changes, reader } = this.#options;
    const { id, operation, within, fromStep, dependents } = request;
    const { operations } = leadership.requireLeader();
    requireThat(fromStep === undefined, "failed", "cannot be combined with fromStep: choose one");
    await changes.checkRetry(request);
    return this.#deduplicate(operation, async () => {
      const roots = operations.isNew(operation) ? await this.#retryableAmong([id]) : [];
      const ids = await this.#read(() => deadDescendants(reader, roots, within?.queues));
      const plan =
        dependents === true ? await this.#retryRelatives([id, ...ids], request) : undefined;
      while (ids.length > TASKS_PER_ENTRY) {
        const deepest = ids.splice(-TASKS_PER_ENTRY);
        await operations.runSubOperation(
          changes.retryCommand(deepest, true, { failed: { descendantIds: [] } }),
        );
      }
      return changes.retry(request, {
        descendantsReadAt: plan?.readAt,
        failed: { descendantIds: ids },
      });
    });
  }

  /** Retries the tasks that were cancelled with `roots`, and then calls `retryRoots`. */
  retryWithRelatives<T>(
    roots: readonly string[],
    request: RetryCall,
    retryRoots: (plan: RetryPlan) => Promise<T>,
  ): Promise<T> {
    return this.#deduplicate(request.operation, async () =>
      retryRoots(await this.#retryRelatives(roots, request)),
    );
  }

  /** The relatives that `retryWithRelatives` would retry. */
  async relativesOf(
    roots: readonly string[],
    within: RetryCall["within"],
  ): Promise<readonly string[]> {
    const operation = newOperation(this.#options.leadership.requireLeader().operations.nowMs());
    return (await this.#planRetry(roots, { operation, within })).ids;
  }

  async #retryRelatives(roots: readonly string[], request: RetryCall): Promise<RetryPlan> {
    const { leadership, changes } = this.#options;
    const { operations } = leadership.requireLeader();
    const plan = await this.#planRetry(roots, request);
    for (let from = 0; from < plan.ids.length; from += TASKS_PER_ENTRY) {
      const chunk = plan.ids.slice(from, from + TASKS_PER_ENTRY);
      await operations.runSubOperation(
        changes.retryCommand(chunk, false, { descendantsReadAt: plan.readAt, keepsDelays: true }),
      );
    }
    return plan;
  }

  /** Cancels parents first, so that each child is either found or cancelled when it arrives. */
  cancel(request: CancelTaskRequest): Promise<Task> {
    const { reader, changes, leadership } = this.#options;
    const { id, operation, within } = request;
    return this.#deduplicate(operation, async () => {
      const isNew = leadership.requireLeader().operations.isNew(operation);
      const cancelledTask = await this.withFirstDescendants(
        isNew ? [id] : [],
        id,
        within?.queues,
        () =>
          changes.cancel(request).catch(async (error: unknown) => {
            const hasFinished = error instanceof QueueError && error.code === "already_ended";
            const task = hasFinished ? await this.#read(() => reader.getTask(id)) : undefined;
            if (task === undefined) throw error;
            return task;
          }),
      );
      await this.#cancelSubtree(id, parentsAmong(await this.#readStates([id])), within?.queues);
      return (await this.#read(() => reader.getTask(id))) ?? cancelledTask;
    });
  }

  /**
   * Calls `cancel`, which proposes the cancellation of `ids`, and cancels their first descendants in the
   * same log entry. Otherwise the key or slot that a task frees could start one of them.
   * @param root as in `CancelCommand`
   */
  async withFirstDescendants<T>(
    ids: readonly string[],
    root: string,
    queues: readonly string[] | undefined,
    cancel: () => Promise<T>,
  ): Promise<T> {
    const { operations, recall } = this.#options.leadership.requireLeader();
    const taskIds =
      ids.length === 0 ? [] : await this.#firstOpenDescendants(ids, root !== "", queues);
    if (taskIds.length === 0) return cancel();
    const [result] = await Promise.all([
      cancel(),
      operations
        .runSubOperation({ $case: "cancel", value: { taskIds, root } })
        .then(({ known }) => recall.awaitCancelled(taskIds, known.index)),
    ]);
    return result;
  }

  /** Cancels the descendants of the tasks that one page of a bulk action has cancelled. */
  cancelDescendants(
    ids: readonly string[],
    { operation, within }: ChangeTasksRequest,
  ): Promise<void> {
    return this.#deduplicate(operation, async () => {
      const states = await this.#readStates(ids);
      const branches = new Map<string, Parent[]>();
      for (const parent of parentsAmong(states)) {
        const { closedBy, parent: grandparentId = "" } = states.get(parent.id)?.options ?? {};
        // A task without `closedBy` has been retried since. One whose parent is also in the page is reached
        // through that parent.
        if (closedBy === undefined || states.get(grandparentId)?.options.closedBy === closedBy)
          continue;
        branches.set(closedBy, [...(branches.get(closedBy) ?? []), parent]);
      }
      for (const remaining = [...branches]; remaining.length > 0;) {
        const chunk = remaining.splice(0, BRANCHES_IN_FLIGHT);
        await Promise.all(
          chunk.map(([root, parents]) => this.#cancelSubtree(root, parents, within?.queues)),
        );
      }
    });
  }

  async #deduplicate<T>(operation: Operation | undefined, change: () => Promise<T>): Promise<T> {
    this.#options.leadership.requireLeader();
    const key = JSON.stringify([operation?.id, operation?.fingerprint]);
    const promise = this.#inFlight.get(key) ?? change().finally(() => this.#inFlight.delete(key));
    this.#inFlight.set(key, promise);
    // The cast is safe, because the fingerprint in the key identifies one kind of request.
    return promise as Promise<T>;
  }

  /** The relatives of those tasks that this call will retry. */
  async #planRetry(ids: readonly string[], { operation, within }: RetryCall): Promise<RetryPlan> {
    const { leadership, reader, commitIndex } = this.#options;
    while (leadership.requireLeader().operations.isNew(operation)) {
      const readAt = commitIndex();
      const roots = await this.#retryableAmong(ids);
      if (roots.length === 0) break;
      const trees: CancelledDescendants[] = [];
      for (const [id, root] of roots)
        trees.push(await this.#cancelledDescendants(id, root, within?.queues));
      const descendants = trees.flatMap((tree) => tree.ids);
      const causes = [
        ...roots.map(([id]) => id),
        ...descendants,
        ...trees.flatMap(({ intact }) => intact),
      ];
      const oldest = Math.min(...roots.map(([, { sequence }]) => sequence));
      const dependents = await this.#read((index) =>
        reader.family.cancelledBy(causes, oldest, index, within?.queues),
      );
      if (trees.every(({ isSettled }) => isSettled) && dependents.isComplete) {
        return { ids: [...new Set([...dependents.ids.toReversed(), ...descendants])], readAt };
      }
      await sleep(SETTLE_DELAY_MS);
    }
    return { ids: [] };
  }

  /** The descendants that were cancelled together with the task. */
  async #cancelledDescendants(
    id: string,
    root: RunState,
    queues: readonly string[] | undefined,
  ): Promise<CancelledDescendants> {
    const { closedBy, isAwaited } = root.options;
    const generations: string[][] = [];
    const intact: string[] = [];
    let isSettled = isAwaited !== true;
    let parents = closedBy === undefined ? [] : parentsAmong([[id, root]]);
    while (parents.length > 0) {
      const cancelled: string[] = [];
      const next: Parent[] = [];
      for await (const page of this.#restorableChildPages(parents, queues)) {
        next.push(...parentsAmong(page));
        for (const [child, { status, options }] of page) {
          if (options.closedBy === undefined) intact.push(child);
          if (options.isCancelledByAncestor !== true) continue;
          if (options.closedBy !== closedBy && options.closedBy !== id) continue;
          if (options.rollback?.isActive === true) throw rollingBackError(child, status);
          cancelled.push(child);
          isSettled &&= options.isAwaited !== true;
        }
      }
      generations.push(cancelled);
      parents = next;
    }
    return { ids: generations.toReversed().flat(), intact, isSettled };
  }

  /** Omits the children that a rollback has dealt with. They would run before the undone steps that precede them. */
  async *#restorableChildPages(
    parents: readonly Parent[],
    queues: readonly string[] | undefined,
  ): AsyncIterable<[string, RunState][]> {
    const { reader } = this.#options;
    for (const parent of parents) {
      const stored = await this.#read(() => reader.getJournal(parent.id));
      for await (const page of this.#childPages([parent], queues))
        yield page.filter(([id]) => stored === undefined || !isRolledBack(stored, id));
    }
  }

  /** The tasks that a retry would run forward. Of several with one unique key, only the first can be retried. */
  async #retryableAmong(ids: readonly string[]): Promise<[string, RunState][]> {
    const failed = [...(await this.#readStates(ids))].filter(
      ([, { status, options }]) =>
        (status === TaskStatus.DEAD || status === TaskStatus.CANCELLED) &&
        options.isOutdated !== true &&
        options.rollback?.isActive !== true,
    );
    const keys = failed.map(([, state]) => uniqueKeyOf(definitionOf(state)));
    const owners = await this.#read(() => this.#options.reader.uniqueKeyOwners(keys));
    const isFree = keys.map(
      (key, at) => key === "" || (!owners.has(key) && keys.indexOf(key) === at),
    );
    return failed.filter((_, at) => isFree[at]);
  }

  /**
   * Finds the open descendants among as many as fit in one entry, parents first.
   * @param hasRoot whether the cancel command names a root. If not, a task inherits its parent's root, which
   *   only an open parent passes on.
   */
  async #firstOpenDescendants(
    ids: readonly string[],
    hasRoot: boolean,
    queues: readonly string[] | undefined,
  ): Promise<string[]> {
    const found: [string, RunState][] = [];
    const roots = await this.#readStates(ids);
    const parents = parentsAmong(roots);
    for await (const children of this.#childPages(parents, queues)) {
      const page = children.filter(([id, state]) => !roots.has(id) && (hasRoot || isOpen(state)));
      found.push(...page);
      if (found.length >= TASKS_PER_ENTRY) break;
      parents.push(...parentsAmong(page));
    }
    const first = found.slice(0, TASKS_PER_ENTRY);
    return first.flatMap(([child, state]) => (isOpen(state) ? [child] : []));
  }

  async #cancelSubtree(
    root: string,
    roots: readonly Parent[],
    queues: readonly string[] | undefined,
  ): Promise<void> {
    const { operations, recall } = this.#options.leadership.requireLeader();
    let parents = roots;
    while (parents.length > 0) {
      const next: Parent[] = [];
      const open: string[] = [];
      const cancelChunk = async (): Promise<void> => {
        const taskIds = open.splice(0, TASKS_PER_ENTRY);
        const { known } = await operations.runSubOperation({
          $case: "cancel",
          value: { taskIds, root },
        });
        await recall.awaitCancelled(taskIds, known.index);
        next.push(...parentsAmong(await this.#readStates(taskIds)));
      };
      for await (const page of this.#childPages(parents, queues)) {
        next.push(...parentsAmong(page.filter(([, state]) => !isOpen(state))));
        open.push(...page.flatMap(([child, state]) => (isOpen(state) ? [child] : [])));
        if (open.length >= TASKS_PER_ENTRY) await cancelChunk();
      }
      if (open.length > 0) await cancelChunk();
      parents = next;
    }
  }

  /**
   * Yields pages of children. It includes only those that are younger than their parent, which rules out
   * cycles. It omits those that undos have submitted, so that a cancellation does not stop its own compensation.
   */
  async *#childPages(
    parents: readonly Parent[],
    queues: readonly string[] | undefined,
  ): AsyncIterable<[string, RunState][]> {
    const { family } = this.#options.reader;
    for (const { id, sequence, rollbackIndex } of parents) {
      const isIncluded = (child: RunState): boolean =>
        queues?.includes(child.queue) !== false &&
        (submissionIndex(child.sequence) <= rollbackIndex || child.options.closedBy !== undefined);
      for (let after = sequence, isLast = false; !isLast;) {
        const { tasks, isExhausted } = await this.#read(() =>
          family.children(id, after, TASKS_PER_ENTRY),
        );
        const states = await this.#readStates(tasks.map((task) => task.id));
        yield [...states].filter(([, child]) => isIncluded(child));
        after = tasks.at(-1)?.sequence ?? after;
        isLast = isExhausted;
      }
    }
  }

  #readStates(ids: readonly string[]): Promise<ReadonlyMap<string, RunState>> {
    return this.#read(() => this.#options.reader.getStates(ids));
  }

  #read<T>(read: (index: number) => Promise<T>): Promise<T> {
    const message = "Redis is behind the log: repeat the call to finish the change";
    return this.#options.changes.readWhenApplied(message, read);
  }
}

/** The descendant would end as cancelled, and its retried parent would continue without it. */
function rollingBackError(id: string, status: TaskStatus): QueueError {
  const isFinished = status === TaskStatus.DEAD || status === TaskStatus.CANCELLED;
  const remedy = isFinished ? "retry that task first" : "retry after it has";
  const message = `descendant ${id} has not finished its rollback: ${remedy}`;
  return new QueueError("not_retryable", message, { field: "dependents" });
}

function parentsAmong(states: Iterable<readonly [string, RunState]>): Parent[] {
  return [...states].flatMap(([id, { sequence, options }]) =>
    options.children === undefined
      ? []
      : [{ id, sequence, rollbackIndex: options.rollback?.fence ?? Infinity }],
  );
}

/**
 * Whether a cascading cancel must still close the task. One that died or was cancelled individually may still
 * have submissions in flight.
 */
function isOpen({ status, options }: RunState): boolean {
  return status !== TaskStatus.COMPLETED && options.closedBy === undefined;
}
