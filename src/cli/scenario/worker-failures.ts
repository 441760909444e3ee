// Scenarios in which a node fails while it runs tasks. A killed node loses them in about a second; a frozen
// one keeps them until its lease expires.
import { setTimeout as sleep } from "node:timers/promises";
import { ExitError } from "../../tooling/exit.js";
import type { ObservedTask } from "./scenario-client.js";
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
import { median } from "./statistics.js";

/** The target time to reassign a killed node's tasks, on an idle machine with default settings. */
const TARGET_REASSIGN_MS = 1_500;
/** The limit for that time, even on a busy machine. */
const MAX_REASSIGN_MS = 5_000;
/** Shorter than the default, so that the expiry is quick to watch. */
const LEASE_MS = 6_000;
const BRIEF_FREEZE_MS = 1_500;
/** A task must have this long left to run, so that it cannot finish before the signal arrives. */
const MIN_REMAINING_MS = 250;
/** If a batch finishes before the fault, the next one's tasks take twice as long, within these limits. */
const NEXT_TASK_MS = { min: 1_000, max: 20_000 };

/** The announcement of the step that injects the fault. */
interface Fault {
  readonly action: string;
  readonly explanation: string;
}

interface Reassignment {
  readonly to: string;
  readonly afterMs: number;
}

export const killWorker: Scenario = {
  meshSpec: { nodes: 3 },

  async run(context: ScenarioContext): Promise<Outcome> {
    const { mesh, narration, steps } = context;
    const ids: string[] = [];
    const victim = await submitAndChooseVictim(context, ids, {
      action: "kill -9",
      explanation: "the kernel closes its connections, so the leader need not wait for its lease",
    });
    const killedAtMs = mesh.signalNode(victim, "SIGKILL");

    const tasks = await waitUntilFinished(context, ids);
    const reassignments = tasks.flatMap((one) => reassignmentsFrom(one, victim, killedAtMs));
    if (reassignments.length === 0) {
      throw new ExitError(
        `${victim} had finished its tasks before it was killed: try again with a larger --task-ms`,
      );
    }
    const delaysMs = reassignments.map(({ afterMs }) => afterMs);
    const slowestMs = Math.max(...delaysMs);
    const medianMs = median(delaysMs);
    narration.announce(
      `its ${reassignments.length} tasks were redistributed in ${medianMs} ms (median; slowest ${slowestMs} ms): ${describeDestinations(reassignments)}`,
    );
    const reassignedTask = tasks.find(
      (one) => reassignmentsFrom(one, victim, killedAtMs).length > 0,
    );
    await steps.report(
      "every task has finished",
      "each task records why it was assigned to its node",
      {
        path: `/tasks/${reassignedTask?.id ?? ""}/why`,
        redis: "zrange '{tm:taskmesh}:completed' 0 -1",
      },
    );
    return {
      figures: [
        figure("tasks", "tasks", ids.length),
        figure("lostTasks", "of them lost with the node", reassignments.length),
        figure("redistributedMedianMs", "redistributed in (median)", medianMs, "ms"),
        figure("redistributedMaxMs", "redistributed in (slowest)", slowestMs, "ms"),
      ],
      promises: [
        completedOnceCheck(ids, tasks),
        {
          promise: `its tasks start elsewhere within ${TARGET_REASSIGN_MS} ms (median; on a busy machine ${MAX_REASSIGN_MS} ms)`,
          found: `${medianMs} ms`,
          held: medianMs <= MAX_REASSIGN_MS,
        },
        await auditCheck(context),
      ],
    };
  },
};

export const freezeWorker: Scenario = {
  meshSpec: { nodes: 3, leaseMs: LEASE_MS },

  async run(context: ScenarioContext): Promise<Outcome> {
    const { narration, signal } = context;
    const ids: string[] = [];
    const brieflyFrozen = await submitAndChooseVictim(context, ids, {
      action: "briefly freeze",
      explanation: `its connections stay open, so it keeps its tasks for its lease: ${LEASE_MS / 1_000} s here, 30 s by default`,
    });
    await whileFrozen(context, brieflyFrozen, () => sleep(BRIEF_FREEZE_MS, undefined, { signal }));
    const restarted = (await waitUntilFinished(context, ids)).filter(
      ({ history }) => history.length > 1,
    ).length;
    narration.announce(
      `${brieflyFrozen} resumed after ${BRIEF_FREEZE_MS} ms, and ${restarted} tasks were restarted`,
    );

    const victim = await submitAndChooseVictim(context, ids, {
      action: "indefinitely freeze",
      explanation:
        "it might still be running them, so the leader waits for its lease plus a 25% margin",
    });
    const frozenAtMs = Date.now();
    const tasks = await whileFrozen(context, victim, () => waitUntilFinished(context, ids));
    const reassignments = tasks.flatMap((one) => reassignmentsFrom(one, victim, frozenAtMs));
    if (reassignments.length === 0) {
      throw new ExitError(
        `${victim} finished its tasks before it was frozen: try again with a larger --task-ms`,
      );
    }
    const medianMs = median(reassignments.map(({ afterMs }) => afterMs));
    narration.announce(
      `its tasks moved after ${medianMs} ms: ${describeDestinations(reassignments)}; compare with kill-worker`,
    );
    return {
      figures: [
        figure("restartedTasks", "restarted by the brief freeze", restarted),
        figure("movedTasks", "moved by the long freeze", reassignments.length),
        figure("redistributedMedianMs", "moved after (median)", medianMs, "ms"),
      ],
      promises: [
        {
          promise: "a freeze shorter than the lease restarts no task",
          found: `${restarted} restarted`,
          held: restarted === 0,
        },
        completedOnceCheck(ids, tasks),
        await auditCheck(context),
      ],
    };
  },
};

async function whileFrozen<T>(
  { mesh }: ScenarioContext,
  id: string,
  work: () => Promise<T>,
): Promise<T> {
  mesh.signalNode(id, "SIGSTOP");
  try {
    return await work();
  } finally {
    mesh.signalNode(id, "SIGCONT");
  }
}

/**
 * Submits tasks and chooses the node that will fail while it runs some of them.
 * @param ids receives the task IDs
 */
async function submitAndChooseVictim(
  context: ScenarioContext,
  ids: string[],
  { action, explanation }: Fault,
): Promise<string> {
  const { narration, steps, sizes } = context;
  await steps.next(
    `${sizes.tasks} tasks are submitted that take ${sizes.taskMs} ms each`,
    "the leader spreads them over the nodes and commits each assignment to the log",
  );
  let { taskMs } = sizes;
  // A task cannot finish early, so the clock decides. A response from the mesh may be outdated when it arrives.
  const hasTimeLeft = ({ startedAt = 0 }: ObservedTask): boolean =>
    startedAt + taskMs - Date.now() >= MIN_REMAINING_MS;
  for (;;) {
    const victim = await chooseVictim(context, await startBatch(context, ids, taskMs));
    if (victim?.running.some(hasTimeLeft)) {
      const { id, running } = victim;
      await steps.next(`${action} ${id}, which runs ${running.length} of them`, explanation, {
        path: "/tasks?status=running",
        redis: "zrange '{tm:taskmesh}:running' 0 -1",
      });
      if (!steps.isPausing || running.some(hasTimeLeft)) return id;
    } else if (taskMs >= NEXT_TASK_MS.max) {
      throw new ExitError("no follower runs a task: try again with a larger --task-ms");
    }
    taskMs = Math.max(taskMs, NEXT_TASK_MS.min, Math.min(2 * taskMs, NEXT_TASK_MS.max));
    narration.announce(
      `no follower has enough work left, so another batch is submitted: ${taskMs} ms each`,
    );
  }
}

/**
 * Submits tasks, and returns them once all have started.
 * @param ids receives the task IDs
 */
async function startBatch(
  context: ScenarioContext,
  ids: string[],
  taskMs: number,
): Promise<ObservedTask[]> {
  const { mesh, sizes } = context;
  const task = { type: "sleep", data: { ms: taskMs } } as const;
  const batch = new Set(
    await mesh.client.submitAll(Array.from({ length: sizes.tasks }, () => task)),
  );
  ids.push(...batch);
  const started = await waitForTasks(
    context,
    "every task has started",
    (tasks) =>
      ids.length === tasks.length && tasks.every(({ startedAt }) => startedAt !== undefined),
  );
  return started.filter(({ id }) => batch.has(id));
}

/** Chooses the busiest follower. A leader failure would be a different experiment. */
async function chooseVictim(
  { mesh }: ScenarioContext,
  tasks: readonly ObservedTask[],
): Promise<{ readonly id: string; readonly running: readonly ObservedTask[] } | undefined> {
  const followers = (await mesh.client.workers()).filter(({ role }) => role === "follower");
  return followers
    .map(({ id }) => ({
      id,
      running: tasks.filter(({ status, workerId }) => status === "running" && workerId === id),
    }))
    .sort((a, b) => b.running.length - a.running.length)[0];
}

function reassignmentsFrom(
  { history }: ObservedTask,
  from: string,
  failedAtMs: number,
): Reassignment[] {
  const lostIndex = history.findIndex(
    ({ outcome, workerId }) => (outcome === "lost" || outcome === "lapsed") && workerId === from,
  );
  const next = lostIndex < 0 ? undefined : history[lostIndex + 1];
  if (next?.startedAt === undefined || next.workerId === null) return [];
  return [{ to: next.workerId, afterMs: next.startedAt - failedAtMs }];
}

function describeDestinations(reassignments: readonly Reassignment[]): string {
  const nodes = [...new Set(reassignments.map(({ to }) => to))].sort();
  return nodes
    .map((id) => `${id} ran ${reassignments.filter(({ to }) => to === id).length}`)
    .join(", ");
}
