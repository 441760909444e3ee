// Linearizable reads. Each response must agree with the model at some time during its call.
import { QueueError } from "../../../../src/contract/errors.js";
import type { Query, QueryResult } from "../../../../src/gen/mesh/v1/query.js";
import { StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { TaskFilter } from "../../../../src/gen/mesh/v1/task_selection.js";
import { ListTasksRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { queries } from "../../../support/transactions.js";
import type { Prng } from "../../raft/prng.js";
import { type Mesh, NEVER_ABORTED } from "../mesh.js";
import { type Task, variableName } from "../model/tasks.js";
import { stateOf } from "../model/transactions.js";
import { check, show } from "../violation.js";
import type { World } from "../world.js";
import { action, type Actions, message, oneOf } from "./action.js";

type Fields = Record<string, string | number | boolean | undefined>;

interface Read {
  /** Each field is checked separately, because a read can take several round trips. */
  readonly expected: () => Fields;
  readonly send: (handlers: Mesh["handlers"]) => Promise<Fields>;
}

/** Builds a read that concerns the task. */
type ReadOf = (task: Task, world: World, random: Prng) => Read;

async function query(
  { variables }: Mesh["handlers"],
  { definition }: Task,
  one: Query,
): Promise<QueryResult | undefined> {
  const request = { name: definition.queue, queries: [one], variablePrefix: "" };
  return (await variables.queryQueue(request, undefined as never)).results[0];
}

function ignoreNotFound(error: unknown): undefined {
  if (error instanceof QueueError && error.code === "not_found") return undefined;
  throw error;
}

const READS: Record<string, ReadOf> = {
  task: ({ id }, { model }) => ({
    expected: () => {
      const task = model.tasks.byId.get(id);
      // Without Redis, the log does not show whether a due task has been promoted.
      return {
        status: task?.isWaiting || task?.status,
        data: task?.data,
        result: task?.result || undefined,
      };
    },
    send: async ({ reads }) => {
      const task = await reads
        .get({ id, waitMs: 0, linearizable: true, minIndex: 0 }, NEVER_ABORTED)
        .catch(ignoreNotFound);
      const status = task && TaskStatus[task.status].toLowerCase();
      return {
        status: status === "pending" || status === "scheduled" || status,
        data: task?.data,
        result: task?.result || undefined,
      };
    },
  }),
  steps: ({ id }, { model }) => {
    const namesOf = (steps?: readonly { kind: StepKind; name: string }[]) => ({
      names: steps
        ?.flatMap(({ kind, name }) =>
          // The model knows neither how markers are converted, nor the state of a journal.
          kind === StepKind.RUN && !/^(taskmesh|child):|charge|ship/.test(name) ? name : [],
        )
        .join(),
    });
    return {
      expected: () => namesOf(model.tasks.byId.get(id)?.steps.recorded),
      send: async ({ workflows }) =>
        namesOf((await workflows.steps({ id, fence: 0, cursor: "" }).catch(ignoreNotFound))?.steps),
    };
  },
  list: (task, { model }, random) => {
    const {
      id,
      status,
      definition: { queue, uniqueKey },
    } = task;
    const statuses = [TaskStatus[status.toUpperCase() as Uppercase<typeof status>]];
    const filter = message(TaskFilter, {
      queues: [queue],
      ...oneOf(random, {}, { statuses }, { uniqueKey: uniqueKey || undefined }),
    });
    const request = message(ListTasksRequest, { filter, limit: 1_000, linearizable: true });
    const { tick } = task.changed;
    return {
      // A list may omit a task that changes meanwhile.
      expected: () => ({ isListed: model.tasks.byId.get(id)?.changed.tick === tick }),
      send: async ({ reads }) =>
        (await reads.list(request)).tasks.some((one) => one.id === id) ? {} : { isListed: false },
    };
  },
  count: (task, { model }) => {
    const state = stateOf(task);
    const matches = (one: Task): boolean =>
      one.definition.queue === task.definition.queue &&
      one.externalId !== undefined &&
      stateOf(one) === state;
    return {
      expected: () => ({ count: model.tasks.where(matches).length }),
      send: async (handlers) => ({
        count: (await query(handlers, task, queries.range({ state, limit: 2 })))?.count,
      }),
    };
  },
  variables: (task, { model }, random) => {
    const name = task.definition.queue;
    const taskId = oneOf(random, "", "", task.id);
    const prefix = variableName(name, taskId, "");
    const selectors = [{ taskId, key: "", isPrefix: true, after: "", limit: 1_000 }];
    return {
      expected: () => {
        const kept = [...model.tasks.variables].filter(
          ([key, { untilMs }]) => key.startsWith(prefix) && untilMs === Infinity,
        );
        return {
          keys: kept
            .map(([key]) => key.slice(prefix.length))
            .sort()
            .join(),
        };
      },
      send: async ({ variables }) => {
        const [page] = (await variables.readVariables({ name, selectors }, undefined as never))
          .pages;
        return {
          keys: page?.variables
            .flatMap(({ key, ttlMs }) => (ttlMs === undefined ? key : []))
            .sort()
            .join(),
        };
      },
    };
  },
};

async function checkRead(world: World, subject: string, { expected, send }: Read): Promise<void> {
  const states = [expected()];
  const sample = (): void => void states.push(expected());
  world.onEntry.add(sample);
  const response = await world.client.call(send).finally(() => world.onEntry.delete(sample));
  for (const [field, found] of Object.entries(response)) {
    const allowed = new Set(states.map((state) => state[field]));
    check(
      allowed.has(found),
      "read",
      `${subject} has the ${field} ${show(found)}, but should have one of ${show([...allowed])}`,
    );
  }
}

/** Reads a task, its steps, and the lists that contain it. */
export function readAround(world: World, random: Prng, task: Task): Promise<unknown> {
  const reads = random.shuffled(Object.entries(READS));
  return Promise.all(
    reads.map(([name, readOf]) =>
      checkRead(world, `the read "${name}" for ${task.id}`, readOf(task, world, random)),
    ),
  );
}

export const READ_ACTIONS: Actions = {
  read: action(2, (world, random) => {
    const task = world.pick(random, () => true);
    return task && readAround(world, random, task);
  }),
};
