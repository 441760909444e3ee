// Tasks whose failure has effects: an alert, cancelled children or a blocked ordered key.
import { OnParentFailure, TypeDefaults } from "../../../../src/gen/mesh/v1/task.js";
import type { Prng } from "../../raft/prng.js";
import type { Task } from "../model/tasks.js";
import { action, type Actions, maybe, message, oneOf, payload } from "./action.js";
import { type Handler, suspended } from "./handlers.js";
import { change, submission, submitting, timing } from "./tasks.js";

const metadata = { fanOut: "true" };

export const fansOut = ({ definition }: Task): boolean => "fanOut" in definition.metadata;

const onDead = (random: Prng): TypeDefaults | undefined =>
  maybe(
    random,
    0.5,
    message(TypeDefaults, { type: "plain", queue: "b", deadlineMs: maybe(random, 0.3, 40) }),
  );

export const FAILURE_ACTIONS: Actions = {
  submitFanOut: submitting(1, (random) => ({
    metadata,
    onDead: onDead(random),
    deadlineMs: maybe(random, 0.6, 40, 150, 400),
  })),
  submitOrdered: action(1, async (world, random) => {
    const perKey = { ordered: true, concurrency: 0, rate: undefined };
    await world.client.operate(({ leader }, operation) =>
      leader.queues.setLimits(
        operation,
        "b",
        { concurrency: 0, rate: undefined, weight: 1, perKey },
        "perKey",
      ),
    );
    const options = () => ({
      ...timing(random),
      queue: "b",
      concurrencyKey: "k0",
      maxAttempts: 1,
      onDead: onDead(random),
    });
    await submitting(1, options).run(world, random);
  }),
  resolveFailure: action(1, async (world, random) => {
    await world.time.sleep(oneOf(random, 0, 50, 300));
    const task = world.pick(random, (one) => one.holdsKey || (one.hasFailed && fansOut(one)));
    const verb = oneOf(random, "retry", "retry", "cancel", "delete");
    return change(world, task, (tasks, request) => tasks[verb](request));
  }),
};

/** Submits bound children, some of which have their own, and then waits for them or fails. */
export const runFanOut: Handler = async (world, { task, fence }, random) => {
  if (task.children.size > 0) return { $case: "result", value: payload(random) };
  const child = () =>
    submission(random, {
      parent: task.id,
      parentFence: fence,
      onParentFailure: maybe(random, 0.9, OnParentFailure.CANCEL),
      delayMs: maybe(random, 0.3, 30, 300),
      metadata: task.parent === undefined && random.chance(0.2) ? metadata : {},
    });
  await world.client.submit(Array.from({ length: oneOf(random, 2, 4, 8) }, child));
  if (random.chance(0.7))
    return suspended({ children: true, knownEvents: 0, failFast: random.chance(0.5) });
  const error = { name: "Error", message: "failed", stack: "" };
  return { $case: "failure", value: { error, retryable: false, timedOut: false } };
};
