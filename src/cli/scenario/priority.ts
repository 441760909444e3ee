// Scenario: high-priority tasks are submitted after a backlog of normal ones. They overtake all waiting tasks,
// and tasks of equal priority start in submission order.
import { ExitError } from "../../tooling/exit.js";
import { firstFence, type ObservedTask, type NewTask } from "./scenario-client.js";
import {
  type Outcome,
  type GuaranteeCheck,
  type Scenario,
  type ScenarioContext,
  figure,
  auditCheck,
  completedOnceCheck,
  waitUntilFinished,
  waitForTasks,
} from "./scenario.js";

const NODES = 3;
/** One task at a time per node, so that a backlog forms. */
const CONCURRENCY = 1;
const HIGH_SHARE = 0.25;

export const priority: Scenario = {
  meshSpec: { nodes: NODES, concurrency: CONCURRENCY },

  async run(context: ScenarioContext): Promise<Outcome> {
    const { mesh, narration, steps, sizes } = context;
    const highCount = Math.max(1, Math.round(sizes.tasks * HIGH_SHARE));
    const normalCount = sizes.tasks - highCount;
    const task = { type: "sleep", data: { ms: sizes.taskMs } } as const;
    const submit = (count: number, level: "high" | "normal"): Promise<readonly string[]> =>
      mesh.client.submitAll(
        Array.from({ length: count }, (): NewTask => ({ ...task, priority: level })),
      );

    await steps.next(
      `${normalCount} normal tasks of ${sizes.taskMs} ms are submitted; ${NODES} may run at a time`,
      `while most are waiting, ${highCount} high-priority tasks are submitted and should overtake them`,
    );
    const normal = await submit(normalCount, "normal");
    await waitForTasks(context, "some of them run", (tasks) =>
      tasks.some(({ status }) => status === "completed"),
    );
    const high = await submit(highCount, "high");
    const acknowledgedAtMs = Date.now();
    narration.announce(`${highCount} high-priority tasks are submitted after them`);

    const ids = [...normal, ...high];
    const tasks = await waitUntilFinished(context, ids);
    const tasksByStart = sortByStart(tasks);
    const firstHigh = tasksByStart.findIndex(({ id }) => high.includes(id));
    const lastHigh = tasksByStart.findLastIndex(({ id }) => high.includes(id));
    const overtaken = tasksByStart.slice(lastHigh + 1).length;
    narration.announce(
      `the high-priority tasks started in positions ${firstHigh + 1} to ${lastHigh + 1} of ${ids.length}: ` +
        `they overtook ${overtaken} normal ones`,
    );
    await steps.report(
      "every task has finished",
      "this order comes from the log, where the leader records each assignment",
      { path: "/tasks?limit=5" },
    );
    if (overtaken === 0 && firstHigh === normalCount) {
      throw new ExitError(
        "the normal tasks had all started before the high ones came: try again with a larger --task-ms",
      );
    }
    return {
      figures: [
        figure("normalTasks", "normal tasks", normalCount),
        figure("highTasks", "high tasks, submitted last", highCount),
        figure("firstHighPosition", "position of first high task", firstHigh + 1),
        figure("lastHighPosition", "position of last high task", lastHigh + 1),
        figure("overtakenTasks", "normal tasks overtaken", overtaken),
      ],
      promises: [
        overtakingCheck(
          tasksByStart.slice(0, lastHigh),
          new Set(normal),
          firstHigh,
          acknowledgedAtMs,
        ),
        fifoCheck("high", high, tasksByStart),
        fifoCheck("normal", normal, tasksByStart),
        completedOnceCheck(ids, tasks),
        await auditCheck(context),
      ],
    };
  },
};

/** Sorts by the log index of the first assignment. Tasks in the same entry started together. */
function sortByStart(tasks: readonly ObservedTask[]): readonly ObservedTask[] {
  return [...tasks].sort((a, b) => (firstFence(a) ?? 0) - (firstFence(b) ?? 0));
}

/** Checks that no normal task started ahead of an already acknowledged high-priority task. */
export function overtakingCheck(
  tasksAhead: readonly ObservedTask[],
  normal: ReadonlySet<string>,
  firstHigh: number,
  acknowledgedAtMs: number,
): GuaranteeCheck {
  // A task is assigned shortly before its handler starts.
  const latestMs = acknowledgedAtMs + ASSIGNED_TO_STARTED_MS;
  const violations = tasksAhead.filter(
    ({ id, history }, position) =>
      normal.has(id) && (position > firstHigh || (history[0]?.startedAt ?? 0) > latestMs),
  );
  return {
    promise: "no normal task starts while a high one waits",
    found: violations.length === 0 ? "none did" : `${violations.length} did`,
    held: violations.length === 0,
  };
}

/** A generous margin, because a real violation is off by a whole round of tasks. */
const ASSIGNED_TO_STARTED_MS = 250;

/** Checks that tasks of one priority started in submission order. */
export function fifoCheck(
  level: string,
  submitted: readonly string[],
  tasksByStart: readonly ObservedTask[],
): GuaranteeCheck {
  const fences = new Map(tasksByStart.map((task) => [task.id, firstFence(task) ?? 0]));
  const fenceOf = (id: string | undefined): number => fences.get(id ?? "") ?? 0;
  const outOfOrder = submitted.filter((id, index) => fenceOf(id) < fenceOf(submitted[index - 1]));
  return {
    promise: `${level} tasks start in the order in which they were submitted`,
    found: outOfOrder.length === 0 ? `all ${submitted.length} did` : `${outOfOrder.length} did not`,
    held: outOfOrder.length === 0,
  };
}
