// Deletes a key of a task, and makes calls on that task before a scrub can find the loss.
import { loseKey } from "../lost-keys.js";
import { action, type Actions, oneOf } from "./action.js";
import { addAgain, JOB_QUEUES } from "./bullmq.js";
import { readAround } from "./reads.js";
import { cancel, change, isNative, sendEvent, submission } from "./tasks.js";

export const DAMAGE_ACTIONS: Actions = {
  callAfterLoss: action(2, async (world, random) => {
    const needsKey = random.chance(0.5);
    const task = world.pick(
      random,
      ({ definition }) => !needsKey || definition.uniqueKey + definition.idempotencyKey !== "",
    );
    if (task === undefined) return;
    const { queue, uniqueKey, idempotencyKey } = task.definition;
    const submitAgain = () =>
      JOB_QUEUES.includes(queue)
        ? addAgain(world, random, task)
        : world.client.submit([submission(random, { uniqueKey, idempotencyKey })]);
    const read = () => readAround(world, random, task);
    world.time.after(0, () => loseKey(world, random, task));
    await oneOf(
      random,
      ...[read, read, submitAgain, submitAgain],
      () => cancel(world, task),
      () => change(world, task, (tasks, request) => tasks.retry(request)),
      () => (isNative(task) ? sendEvent(world, task, "e") : read()),
    )();
  }),
};
