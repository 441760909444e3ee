// Scenario: Redis is killed and stays down for a while under steady load. No submission is rejected, tasks keep
// running, and Redis catches up with the log afterwards.
import { setTimeout as sleep } from "node:timers/promises";
import type { Figure, Outcome, Scenario, Stage } from "./scenario.js";
import { quantile } from "./statistics.js";
import { type Acknowledgement, SteadySubmitter } from "./steady-submitter.js";
import { auditCheck, completedOnceCheck, tasksEnded } from "./task-watch.js";
import { until } from "./until.js";

const TASK_MS = 100;
/** How long to submit before and after the outage. */
const AROUND_MS = 2_000;

export const redisOutage: Scenario = {
  shape: () => ({ nodes: 3 }),

  async play(stage: Stage): Promise<Outcome> {
    const { mesh, narration, steps, sizes, signal } = stage;
    const task = { type: "sleep", data: { ms: TASK_MS } } as const;
    const submitter = new SteadySubmitter(mesh.client, task, 1_000 / sizes.rate);
    const stopped = (): void => void submitter.stop();
    signal.addEventListener("abort", stopped, { once: true });
    narration.say(`${sizes.rate} tasks of ${TASK_MS} ms each are submitted per second`);
    submitter.start();
    await sleep(AROUND_MS, undefined, { signal });

    await steps.next(
      `kill -9 of Redis, for ${sizes.forMs / 1_000} s`,
      "the nodes work from the replicated log; Redis is updated later",
      { path: "/health", redis: "info persistence" },
    );
    await mesh.killRedis();
    const goneAtMs = Date.now();
    await watchOutage(stage, submitter, goneAtMs);
    await steps.next(
      "Redis restarts with its existing data",
      "the leader resumes from the last entry that Redis applied",
      { path: "/health", redis: "ping" },
    );
    const startedAtMs = Date.now();
    await mesh.reviveRedis();
    const backAtMs = Date.now();
    const { commitIndex } = await until("the mesh reports its state", () => mesh.client.cluster(), {
      signal,
    });
    const caughtUp = async (): Promise<true | undefined> => {
      const { redis, redisAppliedIndex } = await mesh.client.cluster();
      return (redis.connected && redisAppliedIndex >= commitIndex) || undefined;
    };
    await until("Redis catches up with the log", caughtUp, { signal });
    const inStepMs = Date.now() - backAtMs;
    narration.say(
      `Redis responds after ${backAtMs - startedAtMs} ms and catches up with the log ${inStepMs} ms later`,
    );
    await sleep(AROUND_MS, undefined, { signal });
    await submitter.stop();

    const ids = submitter.acknowledged.map(({ id }) => id);
    const tasks = await tasksEnded(stage, ids);
    narration.say("every task has finished");
    const during = submitter.sentIn(goneAtMs, backAtMs);
    const completedDuring = tasks.filter(
      ({ finishedAt = 0 }) => finishedAt >= goneAtMs && finishedAt < backAtMs,
    ).length;
    return {
      figures: [
        { key: "outageMs", label: "Redis was down for", value: backAtMs - goneAtMs, unit: "ms" },
        { key: "acknowledged", label: "total tasks acknowledged", value: ids.length },
        {
          key: "acknowledgedDuring",
          label: "… submitted during the outage",
          value: during.length,
        },
        {
          key: "acknowledgedPerSecond",
          label: "… per second",
          value: Math.round((during.length * 1_000) / (backAtMs - goneAtMs)),
        },
        {
          key: "completedDuring",
          label: "tasks completed during the outage",
          value: completedDuring,
        },
        ...responseFigures(during),
        { key: "refused", label: "submissions rejected", value: submitter.rejections.length },
        { key: "caughtUpMs", label: "Redis caught up after", value: inStepMs, unit: "ms" },
      ],
      promises: [
        {
          promise: "no submission is rejected during the outage",
          found: submitter.rejections[0] ?? "none was",
          held: submitter.rejections.length === 0,
        },
        {
          promise: "tasks still complete during the outage",
          found: `${completedDuring} were`,
          held: completedDuring > 0,
        },
        completedOnceCheck(ids, tasks),
        await auditCheck(stage),
      ],
    };
  },
};

function responseFigures(during: readonly Acknowledgement[]): readonly Figure[] {
  const took = during.map(({ tookMs }) => tookMs);
  const label = "response during the outage";
  return [
    { key: "ackMedianMs", label: `${label} (median)`, value: quantile(took, 0.5), unit: "ms" },
    { key: "ackP99Ms", label: `${label} (99 %)`, value: quantile(took, 0.99), unit: "ms" },
  ];
}

async function watchOutage(
  { narration, sizes, signal }: Stage,
  submitter: SteadySubmitter,
  goneAtMs: number,
): Promise<void> {
  const before = submitter.acknowledged.length;
  for (;;) {
    const leftMs = goneAtMs + sizes.forMs - Date.now();
    if (leftMs <= 0) break;
    await sleep(Math.min(leftMs, 200), undefined, { signal });
    const seconds = Math.round((Date.now() - goneAtMs) / 1_000);
    const text = `s without Redis; ${submitter.acknowledged.length - before} submissions acknowledged`;
    narration.progress(seconds, Math.round(sizes.forMs / 1_000), text);
  }
  narration.say(
    `${submitter.acknowledged.length - before} submissions were acknowledged meanwhile`,
  );
}
