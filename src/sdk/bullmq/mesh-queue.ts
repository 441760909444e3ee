// One BullMQ queue on the mesh: its references, queries and transactions, and the state that all of its BullMQ
// objects in this process share.
import { isUlid } from "../../contract/input/identifiers.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { type Worker, WorkerState } from "../../gen/mesh/v1/cluster_service.js";
import type { FoundTask, Query, QueryResult, TaskRange } from "../../gen/mesh/v1/query.js";
import type { ControlTypes, QueueLimits } from "../../gen/mesh/v1/queue.js";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type {
  Change,
  Transaction,
  TransactionResult,
  TaskRef,
  VariableRef,
} from "../../gen/mesh/v1/transaction.js";
import type { Variable } from "../../gen/mesh/v1/variable.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { writeIn } from "../../rpc/calls/writer-scope.js";
import type { WriterScope } from "../../rpc/calls/writer-tracker.js";
import {
  isSet,
  type JobEvent,
  not,
  publish,
  taskRef,
  variableRef,
  when,
  writeJson,
} from "./changes.js";
import type { HeldJob } from "./held-job.js";
import { CHANGES_PREFIX, type Job, jobKeyOf, jobOf, VISIBLE_STATES } from "./job-format.js";
import { mayBeDerived, meshQueueName, NAME_KEY, NumberedTaskIds, taskTypeOf } from "./names.js";
import type { Session } from "./session.js";
import { currentScope } from "./writer-scopes.js";

const PAGE_SIZE = TRANSACTION_LIMITS.queries;

const WHOLE_RANGE: TaskRange = {
  state: TaskState.UNSPECIFIED,
  blocking: undefined,
  minRank: 0,
  reversed: false,
  start: 0,
  end: -1,
  limit: 0,
  cursor: Buffer.alloc(0),
  list: "",
};

export interface Stored<Value> extends Pick<Variable, "revision" | "ttlMs"> {
  readonly value: Value;
}

export interface QueueStatus extends Pick<QueueLimits, "concurrency" | "rate"> {
  readonly paused: boolean;
  readonly pending: number;
  readonly workerTasks: number;
  readonly isMaxed: boolean;
  /** The settings that apply only to the jobs. */
  readonly onlyFor: ControlTypes;
  /** The number of tasks in the queue, of any application. */
  readonly taskCount: number;
  /** How long the global rate limit stays reached. */
  readonly limitedForMs: number;
}

interface Listener {
  readonly starting: Promise<void> | undefined;
  catchUp(): Promise<void>;
}

interface TransactOptions {
  /** Waits out an outage, as the calls of a BullMQ worker do. */
  readonly isPatient?: boolean;
  /** The job that makes a write which adds data. Without one, a full Redis can reject it. */
  readonly scope?: WriterScope | undefined;
  /** See `Session.transact`. Default: the queue. */
  readonly orderKey?: string | undefined;
  /** Called if the write has to wait for memory. */
  readonly onPause?: (() => void) | undefined;
}

interface WaitingQuery {
  readonly query: Query;
  readonly resolve: (result: QueryResult) => void;
  readonly reject: (error: unknown) => void;
}

/** Only counts the tasks, unless it has a `limit`. */
function rangeQuery(fields: Partial<TaskRange>): Query {
  return { kind: { $case: "range", value: { ...WHOLE_RANGE, ...fields } } };
}

/** With a limit of 0, only counts the variables. */
export function prefixQuery({ owner, key }: VariableRef, limit = 0, after = ""): Query {
  return { kind: { $case: "variables", value: { owner, key, isPrefix: true, after, limit } } };
}

export class MeshQueue {
  readonly qualifiedName: string;
  readonly meshName: string;
  readonly taskType: string;
  readonly taskIds: NumberedTaskIds;
  /** The jobs that workers of this process are running, by job ID. */
  readonly held = new Map<string, HeldJob>();
  /** This process's `QueueEvents`, with the names of their connections. */
  readonly listeners = new Map<Listener, string>();
  /** The fields that every `Queue` writes when it is created. They have no meaning for the mesh. */
  readonly localMeta: Record<string, string> = {};
  #waitingQueries: WaitingQuery[] = [];
  /** Whether an export can tell BullMQ's name for the queue. */
  #isNameKnown: boolean;

  /** @param sibling returns another queue on the same connection and in the same namespace */
  constructor(
    readonly session: Session,
    readonly name: string,
    readonly prefix: string,
    readonly sibling: (name: string, prefix?: string) => MeshQueue,
    readonly namespace = "",
  ) {
    this.qualifiedName = `${prefix}:${name}`;
    this.meshName = meshQueueName(name, prefix, namespace);
    this.#isNameKnown = !mayBeDerived(this.meshName);
    this.taskType = taskTypeOf(this.meshName);
    this.taskIds = new NumberedTaskIds(this.meshName);
  }

  // Names

  /** @param qualifiedName the prefix and the name, which has no colon */
  qualifiedSibling(qualifiedName: string): MeshQueue {
    const colon = qualifiedName.lastIndexOf(":");
    const prefix = colon < 0 ? undefined : qualifiedName.slice(0, colon);
    return this.sibling(qualifiedName.slice(colon + 1), prefix);
  }

  jobKey(jobId: string): string {
    return `${this.qualifiedName}:${jobId}`;
  }

  /** The inverse of `jobKey`, for a job of any queue. Prefixes and job IDs can contain colons. */
  parseJobKey(key: string): { prefix: string; queueName: string; id: string } {
    const end = key.startsWith(`${this.prefix}:`) ? this.prefix.length : key.indexOf(":");
    const [queueName = "", ...id] = key.slice(end + 1).split(":");
    return { prefix: key.slice(0, end), queueName, id: id.join(":") };
  }

  /** Selects a job, unless it was cancelled or has not been added yet. */
  jobRef(jobId: string): TaskRef {
    const id = this.taskIds.taskIdOf(jobId);
    if (id !== undefined) return taskRef(this.meshName, { id, states: VISIBLE_STATES });
    // A task from another client has its own ID as its job ID.
    const fields = { uniqueKey: jobKeyOf(jobId), id: isUlid(jobId) ? jobId : "" };
    return taskRef(this.meshName, { ...fields, states: VISIBLE_STATES });
  }

  taskRef(id: string): TaskRef {
    return taskRef(this.meshName, { id });
  }

  variable(key: string): VariableRef {
    return variableRef(this.meshName, key);
  }

  // Writing

  publish(...events: JobEvent[]): Change {
    return publish(this.meshName, events);
  }

  /** Stores BullMQ's name for the queue, once, in the call that adds its first job. The next job repeats a failure. */
  recordName(): void {
    if (!this.#isNameKnown) void this.restoreName();
  }

  /** Stores the name again, because any process may have obliterated the queue since. */
  async restoreName(): Promise<void> {
    const changes = this.nameChanges();
    this.#isNameKnown = true;
    if (changes.length > 0) await this.transact(changes).catch(() => (this.#isNameKnown = false));
  }

  /** The changes that store BullMQ's name for the queue, if the mesh's name may not show it. */
  nameChanges(): Change[] {
    if (!mayBeDerived(this.meshName)) return [];
    const name = this.variable(NAME_KEY);
    return [when([not(isSet(name))], writeJson(name, this.qualifiedName))];
  }

  /** The scope of the calling code. Undefined for a producer. */
  get callerScope(): WriterScope | undefined {
    return currentScope(async ({ id, queueQualifiedName }) => {
      const queue = this.qualifiedSibling(queueQualifiedName);
      const task = (await queue.findTask(queue.jobRef(id)))?.task;
      return task && { taskId: task.id, fence: task.fence };
    });
  }

  /** Queues a transaction synchronously, unless its scope is waiting for memory. */
  transact(
    changes: Change[],
    fields?: Partial<Transaction>,
    { isPatient = false, scope, onPause, orderKey }: TransactOptions = {},
  ): Promise<TransactionResult> {
    const transaction = {
      queue: this.meshName,
      conditions: [],
      attempt: undefined,
      ordered: false,
      changes,
      ...fields,
    };
    return writeIn(
      scope,
      (writer) =>
        this.session.transact(
          writer ? { ...transaction, writer } : transaction,
          isPatient,
          orderKey,
        ),
      (pause) => {
        onPause?.();
        return pause;
      },
    );
  }

  // Reading

  async status(workerId?: string): Promise<QueueStatus> {
    const request = { name: this.meshName, linearizable: true, workerId, type: this.taskType };
    const response = await this.session.call("getQueue", request);
    const { queue, nowMs = 0, nextStartMs = nowMs, workerTasks = 0 } = response;
    const { counts, controls } = requirePresent(queue);
    const {
      paused,
      onlyFor = {},
      limits: { concurrency = 0, rate } = {},
    } = requirePresent(controls);
    const running = (onlyFor.concurrency ? response.typeRunning : counts?.running) ?? 0;
    return {
      paused,
      concurrency,
      rate,
      onlyFor,
      pending: response.typePending ?? counts?.pending ?? 0,
      workerTasks,
      isMaxed: concurrency > 0 && running >= concurrency,
      limitedForMs: nextStartMs - nowMs,
      taskCount: Object.values(counts ?? {}).reduce<number>(
        (sum, count) => sum + (typeof count === "number" ? count : 0),
        0,
      ),
    };
  }

  async workers(): Promise<Worker[]> {
    const { workers } = await this.session.call("listWorkers", {});
    return workers.filter(
      ({ types, state }) => types.includes(this.taskType) && state === WorkerState.ACTIVE,
    );
  }

  /** Queries that are made together share a call, and see the same state unless their results are large. */
  query(query: Query): Promise<QueryResult> {
    return new Promise((resolve, reject) => {
      if (this.#waitingQueries.push({ query, resolve, reject }) === 1)
        setImmediate(() => void this.#sendQueries());
    });
  }

  async #sendQueries(): Promise<void> {
    const waiting = this.#waitingQueries;
    this.#waitingQueries = [];
    try {
      for (let next = 0; next < waiting.length;) {
        const queries = waiting.slice(next, next + PAGE_SIZE).map(({ query }) => query);
        const results = await this.session.query({
          name: this.meshName,
          queries,
          variablePrefix: CHANGES_PREFIX,
        });
        for (const result of results) waiting[next++]?.resolve(result);
      }
    } catch (error) {
      for (const { reject } of waiting) reject(error);
    }
  }

  async findTask(ref: TaskRef, withLog?: true): Promise<FoundTask | undefined> {
    const { tasks } = await this.query({ kind: { $case: "task", value: ref }, withLog });
    return tasks.find(this.#isJob);
  }

  /** Other applications can use the same queue. */
  readonly #isJob = ({ task }: FoundTask): boolean => task?.type === this.taskType;

  async findJob(selector: string | TaskRef): Promise<Job | undefined> {
    const ref = typeof selector === "string" ? this.jobRef(selector) : selector;
    const found = await this.findTask(ref);
    return found && this.jobOf(found);
  }

  readonly jobOf = (found: FoundTask): Job =>
    jobOf(found, this.taskIds.jobIdOf(requirePresent(found.task).id));

  async count(fields: Partial<TaskRange>): Promise<number> {
    return (await this.query(rangeQuery(fields))).count;
  }

  /** The tasks of a range, in pages. Tasks that join the range later do not prolong it. */
  async *pages(fields: Partial<TaskRange>): AsyncGenerator<readonly FoundTask[]> {
    let { cursor } = WHOLE_RANGE;
    do {
      const page = await this.query(rangeQuery({ limit: PAGE_SIZE, ...fields, cursor }));
      yield fields.blocking ? page.tasks : page.tasks.filter(this.#isJob);
      ({ cursor } = page);
    } while (cursor.length > 0);
  }

  async readText({ owner, key }: VariableRef): Promise<Variable | undefined> {
    const value = { owner, key, isPrefix: false, after: "", limit: 0 };
    return (await this.query({ kind: { $case: "variables", value } })).variables[0];
  }

  async read<Value>(ref: VariableRef): Promise<Stored<Value> | undefined> {
    const variable = await this.readText(ref);
    return variable && { ...variable, value: JSON.parse(variable.value) as Value };
  }

  /** The variables whose keys start with that of `prefix`. */
  async list(prefix: VariableRef, limit = Infinity): Promise<Variable[]> {
    const variables: Variable[] = [];
    for (let after: string | undefined = ""; after !== undefined && variables.length < limit;) {
      const page: QueryResult = await this.query(
        prefixQuery(prefix, Math.min(PAGE_SIZE, limit - variables.length), after),
      );
      variables.push(...page.variables);
      after = page.nextAfter;
    }
    return variables;
  }
}
