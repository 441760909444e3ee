// The calls of producers and operators on native tasks. Each response must agree with the reference model.
import { KeyScope } from "../../../../src/gen/mesh/v1/task.js";
import { ulid } from "ulid";
import { QueueError } from "../../../../src/contract/errors.js";
import type { Operation } from "../../../../src/gen/mesh/v1/operation.js";
import { OnDependencyFailure } from "../../../../src/gen/mesh/v1/task.js";
import { TaskAction, TaskFilter } from "../../../../src/gen/mesh/v1/task_selection.js";
import { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { VariableOutcome } from "../../../../src/gen/mesh/v1/variable.js";
import { changes, transaction } from "../../../support/transactions.js";
import type { Prng } from "../../raft/prng.js";
import { arm } from "../faults.js";
import type { Mesh } from "../mesh.js";
import type { Task } from "../model/tasks.js";
import { check, checkEqual } from "../violation.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, message, oneOf, payload } from "./action.js";

export const isNative = ({ definition }: Task): boolean => ["a", "b"].includes(definition.queue);

export function submission(
  random: Prng,
  fields: Partial<SubmitTaskRequest> = {},
): SubmitTaskRequest {
  return message(SubmitTaskRequest, {
    id: ulid(),
    type: "plain",
    data: payload(random),
    queue: oneOf(random, "a", "a", "b"),
    priority: maybe(random, 0.2, 1, 9),
    maxAttempts: random.between(1, 3),
    requires: random.chance(0.1) ? ["gpu"] : [],
    retention: maybe(random, 0.15, { completedMs: 0 }, { completedMs: 200, deadMs: 0 }),
    keyScope: KeyScope.MESH,
    ...fields,
  });
}

/** Submits a batch whose items have these options. */
export const submitting = (
  weight: number,
  options: (random: Prng, earlierIds: string[]) => Partial<SubmitTaskRequest>,
) =>
  action(weight, (world, random) => {
    const ids = world.model.tasks.where(isNative).map(({ id }) => id);
    const items = Array.from({ length: oneOf(random, 1, 1, 2, 4) }, () => {
      const item = submission(random, options(random, ids.slice(-6)));
      ids.push(item.id);
      return item;
    });
    return world.client.submit(items, random.chance(0.2) && items[0]?.debounce === undefined);
  });

export const timing = (random: Prng) => ({
  delayMs: maybe(random, 0.4, 5, 30),
  deadlineMs: maybe(random, 0.4, 40, 400),
});
const keys = (random: Prng) => ({
  uniqueKey: oneOf(random, "", "u", "v"),
  idempotencyKey: random.chance(0.4) ? `i${random.below(6)}` : "",
});
export const dependencies = (random: Prng, ids: string[]) => ({
  after: random.shuffled(ids).slice(0, random.between(1, 2)),
  onDependencyFailure:
    maybe(random, ids.length && 0.4, OnDependencyFailure.RUN) ?? OnDependencyFailure.UNSPECIFIED,
});

type Request = { readonly id: string; readonly operation: Operation };

/** Sends an operation on one task, which must succeed exactly if it changed the task in the model. */
export async function change(
  world: World,
  task: Task | undefined,
  send: (tasks: Mesh["handlers"]["tasks"], request: Request) => Promise<unknown>,
): Promise<void> {
  if (task === undefined) return;
  const request = { id: task.id, operation: world.client.newOperation() };
  const response = await world.client
    .call(({ tasks }) => send(tasks, request))
    .then(
      () => "success",
      (error: unknown) => {
        if (!(error instanceof QueueError)) throw error;
        return error.message;
      },
    );
  if (response === "success" && world.model.redundantOperations.has(request.operation.id)) return;
  const isChanged = world.model.operations.get(request.operation.id)?.includes(task.id) === true;
  checkEqual(
    isChanged,
    response === "success",
    "response",
    `after "${response}", whether ${task.id} changed`,
  );
}

export const cancel = (world: World, task: Task | undefined): Promise<void> =>
  change(world, task, (tasks, request) => tasks.cancel(request));

export async function sendEvent(
  { client }: World,
  task: Task,
  name: string,
  value = "1",
  eventId?: string,
): Promise<void> {
  await client.call(async ({ leader }) => {
    const isRepeated = task.steps.findEvent(name, eventId) !== undefined;
    const { created } = await leader.steps.sendEvent({ id: task.id, name, value, eventId });
    const stored = task.steps.findEvent(name, eventId);
    check(stored !== undefined, "response", `an acknowledged event of ${task.id} is not stored`);
    check(
      !created || (!isRepeated && stored.value === value),
      "response",
      `a repeated event of ${task.id} is reported as new`,
    );
  });
}

export const TASK_ACTIONS: Actions = {
  submit: submitting(5, () => ({})),
  submitTimed: submitting(3, (random) => oneOf(random, timing(random), { delayMs: 600 })),
  submitKeyed: submitting(5, (random) => ({
    concurrencyKey: `k${random.below(oneOf(random, 1, 2, 8))}`,
  })),
  submitUnique: submitting(4, keys),
  submitDependent: submitting(4, dependencies),
  submitMixed: submitting(3, (random, ids) => ({
    ...timing(random),
    ...maybe(random, 0.5, keys(random)),
    ...maybe(random, 0.5, dependencies(random, ids)),
    concurrencyKey: maybe(random, 0.5, "k0", "k1"),
  })),
  debounce: submitting(4, (random) => ({
    debounce: { key: "d", delayMs: oneOf(random, 0, 10, 200) },
  })),
  // By then, the task may have been removed.
  resendLate: action(3, async (world, random) => {
    const { client, time } = world;
    const items = [
      submission(random, {
        ...maybe(random, 0.3, keys(random)),
        retention: { completedMs: 0, deadMs: 0 },
      }),
    ];
    await client.submit(items);
    const delayMs = oneOf(random, 100, 1_200, 2_500);
    await time.sleep(delayMs);
    if (delayMs === 2_500) {
      // A leader that starts from a later snapshot can recognize the resend only in Redis.
      await world.mesh.takeSnapshot(50);
      arm(world, random, "changeLeader", 0, "committed");
      await client.submit([submission(random)]);
    }
    await client.submit(items, false, true);
  }),
  transact: action(4, (world, random) => {
    const task = world.pick(random, (one) => one.isWaiting, isNative);
    if (task === undefined) return undefined;
    const list = [
      changes.submit(
        submission(random, {
          concurrencyKey: maybe(random, 0.3, "k0"),
          uniqueKey: oneOf(random, "", "u"),
        }),
      ),
      changes.edit(
        task.id,
        oneOf(random, { data: payload(random) }, { priority: random.below(10) }),
      ),
      changes.cancel(task.id),
    ];
    return world.client.transact(
      transaction(task.definition.queue, random.shuffled(list).slice(random.between(1, 2))),
    );
  }),
  cancel: action(5, (world, random) =>
    cancel(
      world,
      world.pick(random, (task) => !task.isFinished),
    ),
  ),
  retry: action(5, (world, random) =>
    change(
      world,
      world.pick(random, (task) => task.hasFailed),
      (tasks, request) => tasks.retry(request),
    ),
  ),
  delete: action(3, (world, random) =>
    change(
      world,
      world.pick(random, (task) => task.isFinished),
      (tasks, request) => tasks.delete(request),
    ),
  ),
  edit: action(5, (world, random) => {
    const task = world.pick(random, (one) => one.isWaiting, isNative);
    const values = oneOf(
      random,
      { data: payload(random) },
      { priority: random.below(10) },
      { delayMs: 0 },
      { delayMs: 200 },
    );
    return change(world, task, (tasks, request) => tasks.edit({ ...request, ...values }));
  }),
  cancelFamily: action(2, (world, random) => {
    const id = world.pick(random, (task) => task.children.size > 0, isNative)?.id;
    return (
      id &&
      world.client.operate(({ tasks }, operation) =>
        tasks.cancel({ id, operation, descendants: true }),
      )
    );
  }),
  retryFamily: action(2, (world, random) => {
    const id = world.pick(random, (task) => task.hasFailed, isNative)?.id;
    return (
      id &&
      world.client.operate(({ tasks }, operation) =>
        tasks.retry({ id, operation, dependents: true }),
      )
    );
  }),
  bulk: action(2, ({ client }, random) => {
    const request = {
      ...oneOf(
        random,
        { action: TaskAction.CANCEL, descendants: random.chance(0.5) },
        { action: TaskAction.RETRY, dependents: random.chance(0.5) },
        { action: oneOf(random, TaskAction.DROP, TaskAction.DELETE) },
      ),
      filter: message(TaskFilter, { queues: [oneOf(random, "a", "b")] }),
    };
    return client.operate(({ tasks }, operation) =>
      tasks.bulk.change({ ...request, limit: 4, cursor: "", operation }),
    );
  }),
  sendEvent: action(3, (world, random) => {
    const task = world.pick(random, (one) => one.runs > 0 && !one.isFinished, isNative);
    return task && sendEvent(world, task, oneOf(random, "e", "f"));
  }),
  writeVariables: action(2, async (world, random) => {
    const owner = maybe(
      random,
      0.5,
      world.pick(random, () => true, isNative),
    );
    const variable = { taskId: owner?.id ?? "", key: oneOf(random, "x", "y") };
    const value = maybe(random, 0.8, payload(random));
    const write = {
      conditions: oneOf(random, [], [variable], [{ ...variable, revision: 0 }]).slice(),
      changes: [
        {
          ...variable,
          value,
          ttlMs: value === undefined ? undefined : maybe(random, 0.3, 50),
          keepsTtl: false,
        },
      ],
      notices: ["written"],
    };
    const [outcome] = await world.client.call(({ leader }) =>
      leader.variables.write(owner?.definition.queue ?? "a", write),
    );
    if (outcome === VariableOutcome.WRITTEN)
      check(
        world.model.writtenValues.has(value ?? ""),
        "response",
        "an acknowledged variable was not written",
      );
  }),
};
