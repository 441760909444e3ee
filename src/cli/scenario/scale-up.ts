// Scenario: three nodes join two overloaded ones. Throughput rises, and no task runs twice.
import { ExitError } from "../exit.js";
import { hasEnded, type ObservedTask } from "./scenario-client.js";
import type { Outcome, PromiseCheck, Scenario, Stage } from "./scenario.js";
import { perSecond } from "./statistics.js";
import { auditCheck, completedOnceCheck, tasksEnded, tasksUntil } from "./task-watch.js";
import { until } from "./until.js";

const INITIAL_MEMBERS = 2;
const JOINERS = 3;
/** The default of `nodes.voters`. */
const VOTERS = 3;
const CONCURRENCY = 2;
/** Tasks that must finish before the new nodes join, to establish a baseline. */
const ENDED_BEFORE = 6;
/** A smaller increase could be noise. */
const LEAST_RISE = 1.2;

export const scaleUp: Scenario = {
  shape: () => ({ nodes: INITIAL_MEMBERS, spareNodes: JOINERS, concurrency: CONCURRENCY }),

  async play(stage: Stage): Promise<Outcome> {
    const { mesh, narration, steps, sizes, signal } = stage;
    await steps.next(
      `${sizes.tasks} tasks of ${sizes.taskMs} ms are submitted; a node runs ${CONCURRENCY} at a time`,
      `a backlog builds on ${INITIAL_MEMBERS} nodes; once some tasks finish, ${JOINERS} more nodes join`,
    );
    const task = { type: "sleep", data: { ms: sizes.taskMs } } as const;
    const ids = await mesh.client.submitAll(Array.from({ length: sizes.tasks }, () => task));
    await tasksUntil(stage, "some tasks finish", (tasks) => {
      return tasks.filter(hasEnded).length >= Math.min(ENDED_BEFORE, sizes.tasks);
    });
    narration.say(`${JOINERS} more nodes are started`);
    const askedAtMs = Date.now();
    const joiners = await mesh.addNodes(JOINERS);
    await steps.seen(
      `${joiners.join(", ")} are ready, and the leader gives them work`,
      `only ${VOTERS} members vote, because more voters would slow each commit`,
      { path: "/cluster" },
    );
    const tasks = await tasksEnded(stage, ids);
    await steps.seen("every task has finished", "each node has counted what it ran");
    const { before, after, joinedAtMs } = throughput(tasks, joiners);
    narration.say(`throughput before ${before} tasks/s, after ${after} tasks/s`);
    const voters = await until(
      `${VOTERS} of ${INITIAL_MEMBERS + JOINERS} members vote`,
      async () => {
        const { members } = await mesh.client.cluster();
        const found = members.filter(({ voter }) => voter).length;
        return members.length === INITIAL_MEMBERS + JOINERS && found === VOTERS ? found : undefined;
      },
      { signal },
    ).catch((error: unknown) => {
      if (error instanceof ExitError) return 0;
      throw error;
    });
    return {
      figures: [
        { key: "tasks", label: "tasks", value: ids.length },
        {
          key: "joinedMs",
          label: "first task on a new node after",
          value: joinedAtMs - askedAtMs,
          unit: "ms",
        },
        {
          key: "throughputBefore",
          label: `throughput of ${INITIAL_MEMBERS} nodes`,
          value: before,
          unit: "tasks/s",
        },
        {
          key: "throughputAfter",
          label: `throughput of ${INITIAL_MEMBERS + JOINERS} nodes`,
          value: after,
          unit: "tasks/s",
        },
        {
          key: "onNewNodes",
          label: "tasks that new nodes ran",
          value: ranOn(tasks, joiners).length,
        },
      ],
      promises: [
        {
          promise: `throughput rises by a factor of at least ${LEAST_RISE}`,
          found: `${(after / before).toFixed(2)} times`,
          held: after >= before * LEAST_RISE,
        },
        membersCheck(voters),
        completedOnceCheck(ids, tasks),
        await auditCheck(stage),
      ],
    };
  },
};

function membersCheck(voters: number): PromiseCheck {
  const learners = INITIAL_MEMBERS + JOINERS - VOTERS;
  const held = voters === VOTERS;
  return {
    promise: `of ${INITIAL_MEMBERS + JOINERS} nodes ${VOTERS} vote, ${learners} are learners`,
    found: held ? "confirmed" : "not reached",
    held,
  };
}

function ranOn(tasks: readonly ObservedTask[], nodes: readonly string[]): readonly ObservedTask[] {
  return tasks.filter(({ workerId }) => workerId !== null && nodes.includes(workerId));
}

/**
 * Tasks finished per second. `before` runs from the first finish to the first start on a new node. `after` runs
 * from when every new node has finished a task until the backlog is empty.
 */
function throughput(tasks: readonly ObservedTask[], joiners: readonly string[]) {
  const ends = tasks.map(({ finishedAt = 0 }) => finishedAt);
  const starts = tasks.map(({ startedAt = 0 }) => startedAt);
  const onNew = joiners.map((id) => ranOn(tasks, [id]));
  if (onNew.some(({ length }) => length === 0)) {
    throw new ExitError(
      "the backlog was empty before all new nodes had work: try with more --tasks",
    );
  }
  const firstEndMs = Math.min(...ends);
  const joinedAtMs = Math.min(...onNew.flat().map(({ startedAt = 0 }) => startedAt));
  const fullMs = Math.max(
    ...onNew.map((ran) => Math.min(...ran.map(({ finishedAt = 0 }) => finishedAt))),
  );
  const emptyMs = Math.max(...starts);
  const endsIn = (fromMs: number, toMs: number): number =>
    ends.filter((atMs) => atMs > fromMs && atMs <= toMs).length;
  if (emptyMs <= fullMs) {
    throw new ExitError("the backlog was empty too soon to measure: try with more --tasks");
  }
  return {
    joinedAtMs,
    before: perSecond(endsIn(firstEndMs, joinedAtMs), joinedAtMs - firstEndMs),
    after: perSecond(endsIn(fullMs, emptyMs), emptyMs - fullMs),
  };
}
