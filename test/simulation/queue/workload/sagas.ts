// Workflows with undos and without facts. They share the queues of other native tasks, so every action on those reaches them.
import { StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import { TaskAction, TaskFilter } from "../../../../src/gen/mesh/v1/task_selection.js";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import type { Prng } from "../../raft/prng.js";
import { WORKFLOW_MARKER } from "../model/steps.js";
import type { Task } from "../model/tasks.js";
import { action, type Actions, maybe, message, oneOf } from "./action.js";
import { type Handler, runNativeTask, stepRecorder, suspended } from "./handlers.js";
import { cancel, change, dependencies, submission, submitting, timing } from "./tasks.js";

const metadata = { saga: "true" };

export const isSaga = ({ definition }: Task): boolean => "saga" in definition.metadata;

export const SAGA_ACTIONS: Actions = {
  submitSaga: submitting(1, (random, ids) =>
    random.chance(0.15)
      ? { metadata, debounce: { key: "d", delayMs: 0 } }
      : {
          metadata,
          ...timing(random),
          ...maybe(random, 0.3, dependencies(random, ids)),
          uniqueKey: oneOf(random, "", "", "u"),
          concurrencyKey: maybe(random, 0.5, "k0", "k1"),
        },
  ),
  cancelSaga: action(1, async (world, random) => {
    await world.time.sleep(oneOf(random, 0, 50, 300));
    const task = world.pick(random, (one) => one.steps.hasUndos && !one.isFinished, isSaga);
    for (let count = random.between(1, 4); count > 0; count -= 1) {
      world.track("cancel", cancel(world, task));
      await world.time.sleep(oneOf(random, 0, 2, 10, 40));
    }
    if (task === undefined || random.chance(0.6)) return;
    const filter = message(TaskFilter, { ids: [task.id] });
    const request = { action: TaskAction.CANCEL, filter, limit: 0, cursor: "", skipsUndos: true };
    await world.client.operate(({ tasks }, operation) =>
      tasks.bulk.change({ ...request, operation }),
    );
  }),
  retrySaga: action(1, async (world, random) => {
    await world.time.sleep(oneOf(random, 0, 300, 800));
    const options = oneOf(
      random,
      {},
      { failed: true },
      { failed: true, dependents: true },
      { fromStep: oneOf(random, "load", "charge", "undo:charge") },
    );
    const task = world.pick(random, (one) => one.hasFailed, isSaga);
    return change(world, task, (tasks, request) => tasks.retry({ ...request, ...options }));
  }),
};

function failure(random: Prng): TaskReport["outcome"] {
  const error = {
    name: maybe(random, 0.1, "ReplayDivergedError") ?? "Error",
    message: "failed",
    stack: "at handler",
  };
  const [retryable, resetsAttempts] = [random.chance(0.4), random.chance(0.5)];
  return { $case: "failure", value: { error, retryable, timedOut: false, resetsAttempts } };
}

export const runSaga: Handler = async (world, attempt, random) => {
  const { task, fence } = attempt;
  const record = stepRecorder(world, attempt, random);
  if (task.steps.isRollingBack) {
    if (random.chance(0.4)) return runNativeTask(world, attempt, random);
    await Promise.all(
      ["undo:charge", `taskmesh:undone:${fence}:charge`].map((name) =>
        record(StepKind.RUN, name, 1),
      ),
    );
    world.coverage.count("rollback");
    return random.chance(0.2) ? failure(random) : suspended({ snoozeMs: 0, rolledBack: true });
  }
  await Promise.all([
    record(StepKind.RUN, WORKFLOW_MARKER, 1),
    record(StepKind.RUN, "load", 1),
    record(StepKind.RUN, `taskmesh:undoable:${fence}:1:charge`, 1),
    record(StepKind.RUN, "charge", 1),
  ]);
  if (random.chance(0.3)) return failure(random);
  if (random.chance(0.3)) return suspended({ snoozeMs: 300, resetsAttempts: true });
  if (task.parent !== undefined || random.chance(0.5)) return runNativeTask(world, attempt, random);
  const child = () => submission(random, { parent: task.id, parentFence: fence, metadata });
  const awaited = {
    ...child(),
    requiresParentAttempt: true,
    metadata: { ...metadata, requiredFence: String(fence) },
  };
  await world.client.submit([awaited, child()]);
  return suspended({ children: true, events: [`taskmesh:child:${awaited.id}`] });
};
