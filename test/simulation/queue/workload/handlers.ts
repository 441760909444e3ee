// What the handler of a native task does: it records steps, submits children, waits, fails or completes.
import { StepKind, Suspension } from "../../../../src/gen/mesh/v1/steps.js";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import type { Writer } from "../../../../src/gen/mesh/v1/writer.js";
import type { Prng } from "../../raft/prng.js";
import type { Task } from "../model/tasks.js";
import type { World } from "../world.js";
import { maybe, message, oneOf, payload } from "./action.js";
import { submission } from "./tasks.js";

export interface Attempt {
  readonly task: Task;
  readonly fence: number;
}

export const writerOf = ({ task, fence }: Attempt): Writer => ({ taskId: task.id, fence });

/** Resolves with the worker's report, or undefined if a transaction has ended the attempt. */
export type Handler = (
  world: World,
  attempt: Attempt,
  random: Prng,
) => Promise<TaskReport["outcome"]>;

export const suspended = (fields: Partial<Suspension>): TaskReport["outcome"] => ({
  $case: "suspended",
  value: message(Suspension, fields),
});

/** Logs steps as a leader of release 0.6 did, because stored tasks have them. Redis rejects those that are late. */
export const stepRecorder =
  ({ client }: World, { task, fence }: Attempt, random: Prng) =>
  async (kind: StepKind, name: string, durationMs: number | undefined): Promise<void> => {
    const result = name.startsWith("taskmesh:undoable:") ? '"charge"' : payload(random);
    const value = kind === StepKind.RUN ? result : "";
    const reserved = name.startsWith("taskmesh:") || undefined;
    const step = { taskId: task.id, fence, kind, name, durationMs, value, reserved };
    await client.call(({ leader }) =>
      leader.command({ $case: "recordSteps", value: { steps: [{ ...step }] } }),
    );
  };

export const runNativeTask: Handler = async (world, attempt, random) => {
  const { task } = attempt;
  const record = stepRecorder(world, attempt, random);
  const name = oneOf(random, "e", "f");
  if (random.chance(0.2)) await record(StepKind.RUN, name, 1);
  switch (
    maybe(
      random,
      0.6,
      "fail",
      "fail",
      "fail",
      "return",
      "snooze",
      "sleep",
      "event",
      "children",
      "children",
    )
  ) {
    case "fail": {
      const error = { name: "Error", message: "failed", stack: "at handler" };
      return { $case: "failure", value: { error, retryable: random.chance(0.7), timedOut: false } };
    }
    case "return":
      return { $case: oneOf(random, "handedBack", "lost"), value: "restarted" };
    case "snooze":
      return suspended({ snoozeMs: oneOf(random, 0, 20, 300) });
    case "sleep":
      await record(StepKind.SLEEP, name, oneOf(random, 5, 300));
      return suspended({ sleeps: [name] });
    case "event":
      await record(StepKind.EVENT, name, maybe(random, 0.5, 20, 300));
      return suspended({ events: [name] });
    case "children": {
      // A task that parents can adopt has no children of its own, so that waits cannot form a cycle.
      if (task.definition.uniqueKey === "shared") break;
      const child = () =>
        submission(random, {
          parent: task.id,
          parentFence: attempt.fence,
          uniqueKey: maybe(random, 0.2, "shared") ?? "",
        });
      await world.client.submit(Array.from({ length: random.between(1, 2) }, child));
      if (random.chance(0.8))
        return suspended({ children: true, descendants: maybe(random, 0.4, true) });
      break;
    }
    case undefined:
  }
  return { $case: "result", value: payload(random) };
};
