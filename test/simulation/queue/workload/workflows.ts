// Tasks that consume a series of events, and the calls on them: events with IDs, and retries from a step.
import { StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import type { Prng } from "../../raft/prng.js";
import { waitName, WORKFLOW_MARKER } from "../model/steps.js";
import type { Task } from "../model/tasks.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, oneOf, payload } from "./action.js";
import { type Handler, stepRecorder, suspended } from "./handlers.js";
import { cancel, change, sendEvent, submission } from "./tasks.js";

const EVENT = "message";
const ROUNDS = 3;

/** Submits a task if there is none, so that these actions do not depend on another. */
async function pickWorkflow(world: World, random: Prng): Promise<Task | undefined> {
  const isOpen = ({ definition, status }: Task): boolean =>
    definition.queue === "workflows" && status !== "completed";
  if (world.model.tasks.where(isOpen).length === 0 || random.chance(0.2)) {
    await world.client.submit([submission(random, { queue: "workflows" })]);
    await world.time.sleep(oneOf(random, 0, 100, 400));
  }
  return world.pick(random, ({ steps }) => steps.recorded.length > 1, isOpen);
}

function sendEvents(world: World, task: Task, random: Prng): Promise<unknown> {
  const send = () =>
    sendEvent(world, task, EVENT, payload(random), maybe(random, 0.8, "1", "2", "3", "4"));
  for (let others = random.below(3); others > 0; others -= 1) world.track("event", send());
  return send();
}

export const WORKFLOW_ACTIONS: Actions = {
  queueEvents: action(4, async (world, random) => {
    const task = await pickWorkflow(world, random);
    return task && sendEvents(world, task, random);
  }),
  retryFromStep: action(4, async (world, random) => {
    const task = await pickWorkflow(world, random);
    if (task === undefined) return;
    if (random.chance(0.5)) world.track("event", sendEvents(world, task, random));
    if (!task.isFinished && random.chance(0.8)) await cancel(world, task);
    const names = task.steps.recorded.map(({ name }) => name);
    const fromStep = oneOf(random, "reply1", ...names.filter((name) => name !== WORKFLOW_MARKER));
    await change(world, task, (tasks, request) => tasks.retry({ ...request, fromStep }));
  }),
};

/** Each round waits for an event or its timeout, and then runs a step with a nested one. */
export const runWorkflow: Handler = async (world, attempt, random) => {
  const { steps } = attempt.task;
  const record = stepRecorder(world, attempt, random);
  // Without the marker it is a plain handler, which has other rules for events and nested steps.
  if (steps.recorded.length === 0 && random.chance(0.7))
    await record(StepKind.RUN, WORKFLOW_MARKER, 1);
  for (let round = 1; round <= ROUNDS; round += 1) {
    const [wait, reply] = [waitName(EVENT, round), `reply${round}`];
    if (steps.endOf(StepKind.RUN, reply) !== undefined) continue;
    await record(StepKind.EVENT, wait, maybe(random, 0.8, 1, 20, 300));
    if (!steps.events.has(wait) && (steps.endOf(StepKind.EVENT, wait) ?? 0) > Date.now())
      return suspended({ events: [wait] });
    await record(StepKind.RUN, `${reply}/draft`, 1);
    if (random.chance(0.3)) {
      const error = { name: "Error", message: "failed", stack: "at handler" };
      return { $case: "failure", value: { error, retryable: false, timedOut: false } };
    }
    await record(StepKind.RUN, reply, 1);
  }
  return { $case: "result", value: payload(random) };
};
