// Builds the leader's submission handling over a log that commits immediately and a Redis that never lags.
import type { SubmitTaskResult, SubmitTasksRequest } from "../../src/gen/mesh/v1/task_service.js";
import type { Task, TaskDefinition } from "../../src/gen/mesh/v1/task.js";
import { problemFrom } from "../../src/rpc/transport/status.js";
import { FlowController } from "../../src/queue/leader/requests/flow-controller.js";
import { QueueTable } from "../../src/queue/state/queue-table.js";
import { Submissions } from "../../src/queue/leader/requests/submissions.js";
import { Verdicts } from "../../src/queue/leader/redis-pipeline/verdicts.js";
import { AssignmentTable } from "../../src/queue/state/assignment-table.js";
import { DefinitionCache } from "../../src/queue/state/definition-cache.js";
import { taskFromLog } from "../../src/queue/task/task-from-log.js";
import { BACKOFF, NOW_MS, runningTask } from "./queue-fixtures.js";

/**
 * @param eagerType the type of tasks that start before their submission returns. The type "refused" is always
 *   unknown.
 */
export function submissionsLeader(eagerType: string): {
  submit(request: SubmitTasksRequest): Promise<SubmitTaskResult[]>;
} {
  const stored = new Map<string, TaskDefinition>();
  const table = new AssignmentTable();
  const definitions = new DefinitionCache(1_000_000);
  const verdicts = new Verdicts(() => Promise.resolve(true));
  let index = 6;

  const ownerOf = (key: string): string | undefined =>
    [...stored.values()].find(({ uniqueKey }) => uniqueKey === key)?.id;
  const commit = (tasks: readonly TaskDefinition[]): Promise<number> => {
    index += 1;
    const duplicates = tasks.flatMap((task) => {
      const existingId = task.uniqueKey === "" ? undefined : ownerOf(task.uniqueKey);
      if (existingId === undefined) stored.set(task.id, task);
      return existingId === undefined ? [] : { id: task.id, existingId };
    });
    const assignments = tasks
      .filter(({ type }) => type === eagerType)
      .map(({ id, type }) => runningTask(id, index, { type }).assignment);
    const assign = { $case: "assign", value: { nodeId: "n1", assignments } } as const;
    table.apply(index, { atMs: NOW_MS, commands: [{ kind: assign }] });
    definitions.add(tasks.filter(({ id }) => stored.has(id)));
    const outcome = { index, duplicates };
    queueMicrotask(() => verdicts.record(outcome as never));
    return Promise.resolve(index);
  };
  const taskOf = (id: string): Task | undefined => {
    const definition = stored.get(id);
    return definition && taskFromLog(definition, table.get(id), NOW_MS);
  };
  const entriesOf = (keys: readonly string[], idOf: (key: string) => string | undefined) =>
    new Map(keys.flatMap((key) => [[key, idOf(key)]] as const).filter(isFound));

  return new Submissions({
    queues: new QueueTable(),
    ...{ table, definitions, verdicts, now: () => NOW_MS },
    proposer: {
      isClosed: false,
      lastExpiry: undefined,
      lastIndex: 0,
      submit: commit,
    },
    flowControl: new FlowController({ monotonicMs: () => 0, redisLagMs: () => 0 }),
    declarations: { withDefaults: (request) => request },
    onAccepted: () => undefined,
    admission: { admitWrite: () => undefined },
    committedLog: { appliedIndex: () => index },
    reader: {
      readAtIndex: (_index, read) => read(),
      getTask: (id) => Promise.resolve(taskOf(id)),
      existing: (ids) => Promise.resolve(new Set(ids.filter((id) => stored.has(id)))),
      uniqueKeyOwners: (keys) => Promise.resolve(entriesOf(keys, ownerOf)),
      newestWithKey: () => Promise.resolve(new Map()),
      idempotent: () => Promise.resolve(new Map()),
    },
    defaults: { maxAttempts: 3, backoff: BACKOFF, maxDataBytes: 1_000 },
    types: {
      waitForWorkers: () => Promise.resolve(),
      accepts: (type) => type !== "refused",
      rejectionMessage: (type) => `no active worker handles type "${type}"`,
    },
    speculativeState: {
      isInMemory: () => false,
      claimedAt: () => undefined,
      isEnding: () => false,
    },
    progress: {
      caughtUp: () => Promise.resolve(),
      reached: () => Promise.resolve(true),
      readableIndex: () => index,
    },
    toRejection: (error) => ({ outcome: { $case: "refused", value: problemFrom(error) } }),
  });
}

function isFound(entry: readonly [string, string | undefined]): entry is readonly [string, string] {
  return entry[1] !== undefined;
}
