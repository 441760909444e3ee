// Runs the queries of QueryQueue. One script selects the tasks and variables, so they belong to one position of the
// log. Large data and results are read afterwards.
import { requireThat } from "../../contract/errors.js";
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { TRANSACTION_LIMITS as LIMITS } from "../../contract/input/transaction-limits.js";
import type { FoundTask, Query, QueryQueueRequest, QueryResult } from "../../gen/mesh/v1/query.js";
import { Task, TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import type { TaskRef } from "../../gen/mesh/v1/transaction.js";
import { decryptLine } from "../../security/encryption/decrypt.js";
import { checkStates, checkTaskRef } from "../task/define-transaction.js";
import { boundsOf, LAST, stateDigits, writeTaskRef } from "./apply/transaction-encoder.js";
import { parseVariableKey } from "./keys.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
  type Packed,
  PackedWriter,
  readPacked,
} from "./records/message-pack.js";
import { decodeRunState, definitionOf, type RunState } from "./records/run-state.js";
import { RedisScript } from "./script.js";
import { TaskStore } from "./task-store.js";
import { decodeVariables } from "./variable-reader.js";
import { Keyspace } from "./keyspace.js";
import {
  QUERY_KIND,
  QUERY_REQUEST,
  RANGE_QUERY,
  TASK_QUERY,
  UNLISTED_QUERY,
  VARIABLE_QUERY,
} from "./records/layouts.js";

const MAX_RESPONSE_BYTES = 2 * 1_048_576;
const EMPTY_TASK = Task.decode(new Uint8Array());

const STATES_OF_STATUS: Partial<Record<TaskStatus, readonly [TaskState, ...TaskState[]]>> = {
  [TaskStatus.SCHEDULED]: [TaskState.DELAYED, TaskState.WAITING_FOR_CHILDREN, TaskState.PARKED],
  [TaskStatus.PENDING]: [TaskState.PENDING],
  [TaskStatus.RUNNING]: [TaskState.RUNNING],
  [TaskStatus.COMPLETED]: [TaskState.COMPLETED],
  [TaskStatus.DEAD]: [TaskState.DEAD],
  [TaskStatus.CANCELLED]: [TaskState.CANCELLED],
};

const script = new RedisScript("query.lua");

export class QueryReader extends Keyspace {
  readonly #store = new TaskStore(this);

  /** @throws QueueError "invalid_field" or "overloaded", RedisUnavailable, DecryptionError */
  async query(request: QueryQueueRequest, nowMs: number): Promise<QueryResult[]> {
    const packed = encodeRequest(request, nowMs);
    const reply = await script.call(this, [packed]);
    const pages = asArray(readPacked(reply)).map((page) => {
      const [count, cursor, tasks, variables] = asArray(page);
      const found = asArray(tasks).map((task) => {
        const [stored, progress, list, log] = asArray(task);
        const state = decodeRunState(asBytes(stored));
        return { id: definitionOf(state).id, state, progress: asText(progress), list, log };
      });
      return { count, cursor, found, variables };
    });
    const own = pages
      .flatMap(({ found }) => found)
      .filter(({ state }) => state.queue === request.name);
    const stored = await this.#store.queried(
      new Map(own.map(({ id, state }) => [id, state])),
      new Map(own.map(({ id, progress }) => [id, progress])),
    );
    const tasks = new Map(stored.map((task) => [task.id, task]));
    const variablesOf = (list: Packed | undefined) =>
      decodeVariables(asArray(list).map(asBytes), nowMs, this.keyring);
    return pages.map(({ count, cursor, found, variables }, position) => {
      const isRange = request.queries[position]?.kind?.$case === "range";
      const lastKey = isRange ? "" : asText(cursor);
      return {
        count: asNumber(count),
        cursor: isRange ? asBytes(cursor) : Buffer.alloc(0),
        nextAfter: lastKey === "" ? undefined : parseVariableKey(lastKey).key,
        variables: variablesOf(variables),
        // A task with large data may have been deleted since the script ran.
        tasks: found.flatMap(({ id, state, list, log }) => {
          if (state.queue !== request.name) return foreignTask(id, state);
          const task = tasks.get(id);
          if (task === undefined) return [];
          const lines = asArray(log ?? []).map((line) =>
            decryptLine(id, TaskLogLine.decode(asBytes(line)), this.keyring),
          );
          const page = log === undefined ? undefined : { lines, nextCursor: "" };
          return { ...describe(state), task, variables: variablesOf(list), log: page };
        }),
      };
    });
  }
}

function describe({
  status,
  listing,
  changedIndex,
}: RunState): Omit<FoundTask, "task" | "variables"> {
  return {
    state: listing?.state ?? STATES_OF_STATUS[status]?.[0] ?? TaskState.UNSPECIFIED,
    externalId: listing?.externalId,
    rank: listing?.rank ?? 0,
    revision: changedIndex,
    blockers: listing?.blockers ?? 0,
    blocks: listing?.blocks ?? false,
    rerunAfter: listing?.rerunAfter,
  };
}

function foreignTask(id: string, { queue }: RunState): FoundTask {
  const task = { ...EMPTY_TASK, id, queue };
  return {
    task,
    state: TaskState.UNSPECIFIED,
    rank: 0,
    revision: 0,
    blockers: 0,
    blocks: true,
    variables: [],
  };
}

function encodeRequest(
  { name, queries, variablePrefix }: QueryQueueRequest,
  nowMs: number,
): Buffer {
  requireThat(isName(name), "name", NAME_RULE);
  requireThat(
    queries.length <= LIMITS.queries,
    "queries",
    `must have at most ${LIMITS.queries} items`,
  );
  const w = new PackedWriter(1_024)
    .array(QUERY_REQUEST.LENGTH)
    .text(name)
    .number(Math.floor(nowMs))
    .number(MAX_RESPONSE_BYTES);
  w.text(variablePrefix).array(queries.length);
  for (const query of queries) writeQuery(w, query, name);
  return w.finish();
}

function writeQuery(w: PackedWriter, { kind, withLog }: Query, queue: string): void {
  const writeRef = (ref: TaskRef | undefined, field: string): void => {
    if (ref !== undefined) checkTaskRef(ref, field);
    writeTaskRef(w, ref && { ...ref, queue }, queue);
  };
  switch (kind?.$case) {
    case "task":
      w.array(TASK_QUERY.LENGTH).number(QUERY_KIND.TASK);
      writeRef(kind.value, "queries.task");
      w.boolean(withLog === true);
      return;
    case "range": {
      const { state, list, blocking, reversed, start, end, limit, cursor } = kind.value;
      if (blocking === undefined) checkStates([state], "queries.range.state");
      requireThat(!list || isName(list), "queries.range.list", NAME_RULE);
      const [from, to] = blocking === undefined ? boundsOf(kind.value) : ["", LAST];
      w.array(RANGE_QUERY.LENGTH).number(QUERY_KIND.RANGE);
      writeRef(blocking, "queries.range.blocking");
      w.text(from).text(to).boolean(reversed).number(start).number(end);
      w.number(checkedLimit(limit, "queries.range.limit")).string(cursor);
      return;
    }
    case "variables": {
      const { owner, key, isPrefix, after, limit } = kind.value;
      requireThat(
        after === "" || after.startsWith(key),
        "queries.variables.after",
        "must be the nextAfter of the previous page",
      );
      w.array(VARIABLE_QUERY.LENGTH).number(QUERY_KIND.VARIABLE);
      writeRef(owner, "queries.variables.owner");
      w.text(key)
        .boolean(isPrefix)
        .text(after)
        .number(checkedLimit(limit, "queries.variables.limit"));
      return;
    }
    case "unlisted": {
      const states = kind.value === TaskStatus.RUNNING ? undefined : STATES_OF_STATUS[kind.value];
      requireThat(states !== undefined, "queries.unlisted", "must be a status other than running");
      w.array(UNLISTED_QUERY.LENGTH)
        .number(QUERY_KIND.UNLISTED)
        .number(kind.value)
        .text(stateDigits(states ?? []));
      return;
    }
    case undefined:
      requireThat(false, "queries", "has an item without a known kind");
  }
}

function checkedLimit(limit: number, field: string): number {
  requireThat(limit <= LIMITS.queries, field, `must be at most ${LIMITS.queries}`);
  return limit;
}
