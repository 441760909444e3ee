// Reads the relatives of a task: its children, its dependencies and the tasks that its failure cancelled.
import { type TaskDefinition, TaskStatus } from "../../gen/mesh/v1/task.js";
import {
  type ListTaskResultsRequest,
  type ListTaskResultsResponse,
  type RelatedResult,
  TaskRelation,
} from "../../gen/mesh/v1/task_family.js";
import type { KnownChild } from "../../gen/mesh/v1/workflow.js";
import { decryptDefinition, decryptTask } from "../../security/encryption/decrypt.js";
import { DecryptionError } from "../../security/encryption/keyring.js";
import { payloadText } from "../../wire/payload.js";
import { readDescendants, type Relatives } from "./descendant-reader.js";
import { readAll, readOne, readValues } from "./checked-reads.js";
import { runPipeline, Keyspace, chunksOf } from "./keyspace.js";
import { decodeRunState, definitionOf, type RunState } from "./records/run-state.js";
import { taskView } from "./records/task-view.js";
import { readMerged, type IndexedTask, type IndexStep } from "./search/sequence-index.js";
import { cursorOf, decodeCursor } from "./search/task-list.js";
import { TaskSearch } from "./search/task-search.js";

const MAX_PAGE_BYTES = 2 * 1_048_576;
/** The message of `cancel_dependent` in dependencies.lua. */
const FAILED_DEPENDENCY = /^the task (\S+), which it waited for/;
const IDS_PER_READ = 1_000;
const CHILDREN_PER_PAGE = 2_000;

const NO_CHILDREN = { total: 0, completed: 0, dead: 0, cancelled: 0 };
const OMISSION_MESSAGES = {
  "out-of-scope":
    "the uniqueKey of a child is in use outside the queues of the worker's token, so this task cannot wait for it: " +
    "use a different key, or a token that includes that queue",
  "too-many":
    "the task that holds the uniqueKey of a child could not become a child of this task, because that exceeds a " +
    "limit on shared children: use fewer shared keys",
};

type ResultsQuery = Omit<ListTaskResultsRequest, "minIndex">;

export interface CancelledDependents {
  /** Oldest first, so each comes after the task that caused its cancellation. */
  readonly ids: readonly string[];
  /** False if the failure was still propagating during the read. */
  readonly isComplete: boolean;
}

type StoredChild = Omit<KnownChild, "isRequired" | "isChecked"> & { readonly sequence: number };

interface CancelledTask extends IndexedTask {
  readonly isSettled: boolean;
}

export class FamilyReader extends Keyspace {
  readonly #search = new TaskSearch(this);

  /** The oldest children whose sequence is greater than `above`. */
  children(id: string, above: number, limit: number): Promise<IndexStep> {
    const { keys } = this;
    return readMerged(this, [keys.children(id)], { above, below: Infinity }, "oldest", limit);
  }

  /** The parents whose bound children have waited longest to be cancelled or continued. */
  unswept(limit: number): Promise<string[]> {
    return readOne<string[]>(this, "ZRANGE", this.keys.unswept, 0, limit - 1);
  }

  /** Like `children`, but includes shared children, at the sequence of the submission that adopted each. */
  countedChildren(id: string, above: number, limit: number): Promise<IndexStep> {
    const indexes = [this.keys.children(id), this.keys.adopted(id)];
    return readMerged(this, indexes, { above, below: Infinity }, "oldest", limit);
  }

  /**
   * Returns one page of the results of a task's relatives. Undefined if there is no such task.
   * @throws InvalidCursor, QueueError "overloaded"
   */
  async results(query: ResultsQuery): Promise<ListTaskResultsResponse | undefined> {
    const relatives = await this.relatives(query);
    if (relatives === undefined) return undefined;
    const { state, tasks, nextCursor, index } = relatives;
    const results = await this.leadingResults(tasks.map(({ id }) => id));
    return {
      results,
      nextCursor:
        results.length < tasks.length ? (tasks[results.length - 1]?.cursor ?? "") : nextCursor,
      index,
      ...countsOf(state, query.relation),
    };
  }

  /** Like `results`, but reads only the IDs. */
  relatives(query: ResultsQuery): Promise<Relatives | undefined> {
    return query.relation === TaskRelation.DESCENDANTS
      ? readDescendants(this, query)
      : this.#directRelatives(query);
  }

  /** The results of the first of these tasks: as many as fit in a page, but at least one. */
  async leadingResults(ids: readonly string[]): Promise<RelatedResult[]> {
    const { keys } = this;
    const rows = await this.#readWithinBytes(
      ids.map((id) => [keys.task(id), keys.result(id)]),
      MAX_PAGE_BYTES,
    );
    return rows.map((row, at) => this.#resultOf(ids[at] ?? "", row));
  }

  /**
   * A page of a task's own children. Only a child without an origin has its data, unless that cannot be decrypted.
   * @param sequence the task's
   * @throws InvalidCursor
   */
  async submitted(
    id: string,
    sequence: number,
    cursor: string,
  ): Promise<{ readonly children: StoredChild[]; readonly nextCursor: string }> {
    const above = cursor === "" ? sequence : decodeCursor(cursor);
    const { tasks, isExhausted } = await this.children(id, above, CHILDREN_PER_PAGE);
    const children: StoredChild[] = [];
    let bytes = 0;
    for (const [childId, state] of await this.#search.getStates(tasks.map((task) => task.id))) {
      if (bytes > MAX_PAGE_BYTES)
        return { children, nextCursor: cursorOf(children.at(-1)?.sequence) ?? "" };
      const definition = definitionOf(state);
      const { type, origin } = definition;
      const data = origin === undefined ? await this.#dataOf(definition) : undefined;
      children.push({
        id: childId,
        type,
        queue: state.queue,
        sequence: state.sequence,
        origin,
        data,
      });
      bytes += data?.length ?? 0;
    }
    return { children, nextCursor: isExhausted ? "" : (cursorOf(tasks.at(-1)?.sequence) ?? "") };
  }

  async #dataOf(definition: TaskDefinition): Promise<string | undefined> {
    const [separate] =
      definition.data.length === 0 ? await readValues(this, [this.keys.data(definition.id)]) : [];
    try {
      const stored = { ...definition, data: separate ?? definition.data, metadata: {} };
      return payloadText(decryptDefinition(stored, this.keyring).data);
    } catch (error) {
      if (error instanceof DecryptionError) return undefined;
      throw error;
    }
  }

  async #directRelatives({
    id,
    relation,
    cursor,
    limit,
  }: ResultsQuery): Promise<Relatives | undefined> {
    const { keys } = this;
    const above = cursor === "" ? -1 : decodeCursor(cursor);
    const state = (await this.#search.getStates([id])).get(id);
    if (state === undefined) return undefined;
    const step =
      relation === TaskRelation.DEPENDENCIES
        ? dependenciesOf(state, above, limit)
        : await readMerged(
            this,
            [keys.children(id), keys.adopted(id)],
            { above, below: Infinity },
            "oldest",
            limit,
          );
    const tasks = step.tasks.map((task) => ({
      id: task.id,
      cursor: cursorOf(task.sequence) ?? "",
    }));
    return { state, tasks, nextCursor: step.isExhausted ? "" : (tasks.at(-1)?.cursor ?? "") };
  }

  /**
   * The tasks that the failures of `roots` cancelled, transitively, including those that an earlier release
   * cancelled. The search passes through dependents that were already retried and are waiting again.
   *
   * @param above the sequence of the oldest root
   * @param index a log index that Redis reflected before this call
   */
  async cancelledBy(
    roots: readonly string[],
    above: number,
    index: number,
    queues: readonly string[] | undefined,
  ): Promise<CancelledDependents> {
    const byCause = new Map<string, CancelledTask[]>();
    const query = { statuses: [TaskStatus.CANCELLED], error: "DependencyFailed", after: above };
    await this.#search.scan({ ...query, order: "oldest", waitLimitMs: Infinity }, (id, stored) => {
      const { error, options, changedIndex, queue, sequence } = decodeRunState(stored);
      if (queues?.includes(queue) === false) return true;
      const cause = FAILED_DEPENDENCY.exec(error?.message ?? "")?.[1] ?? "";
      const dependents = byCause.get(cause) ?? [];
      dependents.push({
        id,
        sequence,
        isSettled: options.isAwaited !== true && changedIndex <= index,
      });
      byCause.set(cause, dependents);
      return true;
    });
    const visited = new Set(roots);
    for (const stack = [...roots]; stack.length > 0 && byCause.size > 0;) {
      const causes = stack.splice(-IDS_PER_READ);
      const cancelled = causes.flatMap((id) => byCause.get(id) ?? []).map(({ id }) => id);
      for (const id of [...cancelled, ...(await this.#dependentsOf(causes))]) {
        if (!visited.has(id)) stack.push(id);
        visited.add(id);
      }
    }
    const cancelledTasks = [...visited]
      .flatMap((id) => byCause.get(id) ?? [])
      .sort((a, b) => a.sequence - b.sequence);
    return {
      ids: cancelledTasks.map(({ id }) => id),
      isComplete: cancelledTasks.every(({ isSettled }) => isSettled),
    };
  }

  async #dependentsOf(ids: readonly string[]): Promise<string[]> {
    const keys = ids.flatMap((id) => this.keys.dependents(id));
    const sets = await readAll<string[]>(
      this,
      keys.map((key) => ["ZRANGE", key, 0, -1]),
    );
    return sets.flat();
  }

  /** Reads the values of the leading rows of keys, as many as fit in `maxBytes` but at least one row. */
  async #readWithinBytes(
    rows: readonly (readonly string[])[],
    maxBytes: number,
  ): Promise<(Buffer | null)[][]> {
    const width = rows[0]?.length;
    if (width === undefined) return [];
    const { redis } = this;
    const lengths = (await runPipeline(redis, (pipeline) => {
      for (const key of rows.flat()) pipeline.strlen(key);
    })) as number[];
    let bytes = 0;
    const overflowIndex = lengths.findIndex((length) => (bytes += length) > maxBytes);
    const rowsThatFit =
      overflowIndex < 0 ? rows : rows.slice(0, Math.max(1, Math.floor(overflowIndex / width)));
    const largest = Math.max(...lengths.slice(0, rowsThatFit.length * width));
    return chunksOf(
      await this.pacer.run(largest, () => readValues(this, rowsThatFit.flat())),
      width,
    );
  }

  #resultOf(id: string, [stored, separateResult]: readonly (Buffer | null)[]): RelatedResult {
    if (!stored) return removedTaskResult(id);
    const state = decodeRunState(stored);
    const text =
      state.result.kind === "inline" ? state.result.text : separateResult?.toString("utf8");
    const view = {
      ...taskView(state, definitionOf(state), text),
      data: "",
      metadata: {},
      history: [],
    };
    const { type, queue, status, result, error, unopened } = decryptTask(view, this.keyring);
    return { id, type, queue, status, result, error: error && { ...error, stack: "" }, unopened };
  }
}

export function removedTaskResult(id: string): RelatedResult {
  return { id, type: "", queue: "", status: TaskStatus.UNSPECIFIED };
}

/** The counts of the relatives that a wait covers, and why they are incomplete, if they are. */
export function countsOf(
  { status, options }: RunState,
  relation: TaskRelation,
): Pick<ListTaskResultsResponse, "children" | "incomplete"> {
  const { children = NO_CHILDREN, descendants, omission } = options;
  if (relation === TaskRelation.DEPENDENCIES) return { children };
  if (omission !== undefined) return { children, incomplete: OMISSION_MESSAGES[omission] };
  if (relation !== TaskRelation.DESCENDANTS || children.total === 0) return { children };
  if (status === TaskStatus.COMPLETED)
    return { children, incomplete: "a task that has completed no longer counts its descendants" };
  if (descendants !== undefined) return { children: descendants };
  const incomplete =
    "descendants are counted from mesh version 4 on, but some of this task's were " +
    "submitted before that: submit the task again";
  return { children, incomplete };
}

/** Positions in `after` serve as sequences. */
function dependenciesOf(state: RunState, above: number, limit: number): IndexStep {
  const { after } = definitionOf(state);
  const start = above + 1;
  const tasks = after
    .slice(start, start + limit)
    .map((id, i): IndexedTask => ({ id, sequence: start + i }));
  return { tasks, isExhausted: start + limit >= after.length };
}
