// Scenario: three nodes join two overloaded ones. Throughput rises, and no task runs twice.
import { ExitError } from "../../tooling/exit.js";
import { until } from "../../tooling/until.js";
import { isFinished, type ObservedTask } from "./scenario-client.js";
import {
  type Outcome,
  type Scenario,
  type ScenarioContext,
  figure,
  auditCheck,
  completedOnceCheck,
  waitUntilFinished,
  waitForTasks,
} from "./scenario.js";
import { perSecond } from "./statistics.js";

const INITIAL_MEMBERS = 2;
const NEW_NODES = 3;
const MEMBERS = INITIAL_MEMBERS + NEW_NODES;
/** The default of `nodes.voters`. */
const VOTERS = 3;
const CONCURRENCY = 2;
/** Tasks that must finish before the new nodes join, to establish a baseline. */
const BASELINE_TASKS = 6;
/** A smaller increase could be noise. */
const MIN_SPEEDUP = 1.2;

export const scaleUp: Scenario = {
  meshSpec: { nodes: INITIAL_MEMBERS, spareNodes: NEW_NODES, concurrency: CONCURRENCY },

  async run(context: ScenarioContext): Promise<Outcome> {
    const { mesh, narration, steps, sizes, signal } = context;
    await steps.next(
      `${sizes.tasks} tasks of ${sizes.taskMs} ms are submitted; a node runs ${CONCURRENCY} at a time`,
      `a backlog builds on ${INITIAL_MEMBERS} nodes; once some tasks finish, ${NEW_NODES} more nodes join`,
    );
    const task = { type: "sleep", data: { ms: sizes.taskMs } } as const;
    const ids = await mesh.client.submitAll(Array.from({ length: sizes.tasks }, () => task));
    await waitForTasks(context, "some tasks finish", (tasks) => {
      return tasks.filter(isFinished).length >= Math.min(BASELINE_TASKS, sizes.tasks);
    });
    narration.announce(`${NEW_NODES} more nodes are started`);
    const requestedAtMs = Date.now();
    const newNodes = await mesh.addNodes(NEW_NODES);
    await steps.report(
      `${newNodes.join(", ")} are ready, and the leader gives them work`,
      `only ${VOTERS} members vote, because more voters would slow each commit`,
      { path: "/cluster" },
    );
    const tasks = await waitUntilFinished(context, ids);
    await steps.report("every task has finished", "each node has counted what it ran");
    const { before, after, joinedAtMs } = measureThroughput(tasks, newNodes);
    narration.announce(`throughput before ${before} tasks/s, after ${after} tasks/s`);
    const voters = await until(
      `${VOTERS} of ${MEMBERS} members vote`,
      async () => {
        const { members } = await mesh.client.cluster();
        const voterCount = members.filter(({ voter }) => voter).length;
        return members.length === MEMBERS && voterCount === VOTERS ? voterCount : undefined;
      },
      { signal },
    ).catch((error: unknown) => {
      if (error instanceof ExitError) return 0;
      throw error;
    });
    return {
      figures: [
        figure("tasks", "tasks", ids.length),
        figure("joinedMs", "first task on a new node after", joinedAtMs - requestedAtMs, "ms"),
        figure("throughputBefore", `throughput of ${INITIAL_MEMBERS} nodes`, before, "tasks/s"),
        figure("throughputAfter", `throughput of ${MEMBERS} nodes`, after, "tasks/s"),
        figure("onNewNodes", "tasks that new nodes ran", tasksRunOn(tasks, newNodes).length),
      ],
      promises: [
        {
          promise: `throughput rises by a factor of at least ${MIN_SPEEDUP}`,
          found: `${(after / before).toFixed(2)} times`,
          held: after >= before * MIN_SPEEDUP,
        },
        {
          promise: `of ${MEMBERS} nodes ${VOTERS} vote, ${MEMBERS - VOTERS} are learners`,
          found: voters === VOTERS ? "confirmed" : "not reached",
          held: voters === VOTERS,
        },
        completedOnceCheck(ids, tasks),
        await auditCheck(context),
      ],
    };
  },
};

function tasksRunOn(
  tasks: readonly ObservedTask[],
  nodes: readonly string[],
): readonly ObservedTask[] {
  return tasks.filter(({ workerId }) => workerId !== null && nodes.includes(workerId));
}

/**
 * Tasks finished per second. `before` runs from the first finish to the first start on a new node. `after` runs
 * from when every new node has finished a task until the backlog is empty.
 */
function measureThroughput(tasks: readonly ObservedTask[], newNodes: readonly string[]) {
  const finishTimes = tasks.map(({ finishedAt = 0 }) => finishedAt);
  const startTimes = tasks.map(({ startedAt = 0 }) => startedAt);
  const tasksByNewNode = newNodes.map((id) => tasksRunOn(tasks, [id]));
  if (tasksByNewNode.some(({ length }) => length === 0)) {
    throw new ExitError(
      "the backlog was empty before all new nodes had work: try with more --tasks",
    );
  }
  const firstFinishMs = Math.min(...finishTimes);
  const joinedAtMs = Math.min(...tasksByNewNode.flat().map(({ startedAt = 0 }) => startedAt));
  const fullCapacityAtMs = Math.max(
    ...tasksByNewNode.map((nodeTasks) =>
      Math.min(...nodeTasks.map(({ finishedAt = 0 }) => finishedAt)),
    ),
  );
  const backlogEmptyAtMs = Math.max(...startTimes);
  const countFinished = (fromMs: number, toMs: number): number =>
    finishTimes.filter((atMs) => atMs > fromMs && atMs <= toMs).length;
  if (backlogEmptyAtMs <= fullCapacityAtMs) {
    throw new ExitError("the backlog was empty too soon to measure: try with more --tasks");
  }
  return {
    joinedAtMs,
    before: perSecond(countFinished(firstFinishMs, joinedAtMs), joinedAtMs - firstFinishMs),
    after: perSecond(
      countFinished(fullCapacityAtMs, backlogEmptyAtMs),
      backlogEmptyAtMs - fullCapacityAtMs,
    ),
  };
}
