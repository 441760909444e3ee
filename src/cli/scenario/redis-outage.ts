// Scenario: Redis is killed and stays down for a while under steady load. No submission is rejected, tasks keep
// running, and Redis catches up with the log afterwards.
import { setTimeout as sleep } from "node:timers/promises";
import type { Measurement, Outcome, Scenario, ScenarioContext } from "./scenario.js";
import { quantile } from "./statistics.js";
import { type Acknowledgement, SteadySubmitter } from "./steady-submitter.js";
import { auditCheck, completedOnceCheck, waitUntilFinished } from "./task-watch.js";
import { until } from "./until.js";

const TASK_MS = 100;
/** How long to submit before and after the outage. */
const STEADY_LOAD_MS = 2_000;

export const redisOutage: Scenario = {
  meshSpec: () => ({ nodes: 3 }),

  async run(context: ScenarioContext): Promise<Outcome> {
    const { mesh, narration, steps, sizes, signal } = context;
    const task = { type: "sleep", data: { ms: TASK_MS } } as const;
    const submitter = new SteadySubmitter(mesh.client, task, 1_000 / sizes.rate);
    const stopSubmitter = (): void => void submitter.stop();
    signal.addEventListener("abort", stopSubmitter, { once: true });
    narration.announce(`${sizes.rate} tasks of ${TASK_MS} ms each are submitted per second`);
    submitter.start();
    await sleep(STEADY_LOAD_MS, undefined, { signal });

    await steps.next(
      `kill -9 of Redis, for ${sizes.forMs / 1_000} s`,
      "the nodes work from the replicated log; Redis is updated later",
      { path: "/health", redis: "info persistence" },
    );
    await mesh.killRedis();
    const killedAtMs = Date.now();
    await watchOutage(context, submitter, killedAtMs);
    await steps.next(
      "Redis restarts with its existing data",
      "the leader resumes from the last entry that Redis applied",
      { path: "/health", redis: "ping" },
    );
    const startedAtMs = Date.now();
    await mesh.restartRedis();
    const restoredAtMs = Date.now();
    const { commitIndex } = await until("the mesh reports its state", () => mesh.client.cluster(), {
      signal,
    });
    const hasCaughtUp = async (): Promise<true | undefined> => {
      const { redis, redisAppliedIndex } = await mesh.client.cluster();
      return (redis.connected && redisAppliedIndex >= commitIndex) || undefined;
    };
    await until("Redis catches up with the log", hasCaughtUp, { signal });
    const catchUpMs = Date.now() - restoredAtMs;
    narration.announce(
      `Redis responds after ${restoredAtMs - startedAtMs} ms and catches up with the log ${catchUpMs} ms later`,
    );
    await sleep(STEADY_LOAD_MS, undefined, { signal });
    await submitter.stop();

    const ids = submitter.acknowledged.map(({ id }) => id);
    const tasks = await waitUntilFinished(context, ids);
    narration.announce("every task has finished");
    const duringOutage = submitter.sentIn(killedAtMs, restoredAtMs);
    const completedDuring = tasks.filter(
      ({ finishedAt = 0 }) => finishedAt >= killedAtMs && finishedAt < restoredAtMs,
    ).length;
    return {
      figures: [
        {
          key: "outageMs",
          label: "Redis was down for",
          value: restoredAtMs - killedAtMs,
          unit: "ms",
        },
        { key: "acknowledged", label: "total tasks acknowledged", value: ids.length },
        {
          key: "acknowledgedDuring",
          label: "… submitted during the outage",
          value: duringOutage.length,
        },
        {
          key: "acknowledgedPerSecond",
          label: "… per second",
          value: Math.round((duringOutage.length * 1_000) / (restoredAtMs - killedAtMs)),
        },
        {
          key: "completedDuring",
          label: "tasks completed during the outage",
          value: completedDuring,
        },
        ...latencyMeasurements(duringOutage),
        { key: "refused", label: "submissions rejected", value: submitter.rejections.length },
        { key: "caughtUpMs", label: "Redis caught up after", value: catchUpMs, unit: "ms" },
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
        await auditCheck(context),
      ],
    };
  },
};

function latencyMeasurements(duringOutage: readonly Acknowledgement[]): readonly Measurement[] {
  const latenciesMs = duringOutage.map(({ latencyMs: tookMs }) => tookMs);
  const label = "response during the outage";
  return [
    {
      key: "ackMedianMs",
      label: `${label} (median)`,
      value: quantile(latenciesMs, 0.5),
      unit: "ms",
    },
    { key: "ackP99Ms", label: `${label} (99 %)`, value: quantile(latenciesMs, 0.99), unit: "ms" },
  ];
}

async function watchOutage(
  { narration, sizes, signal }: ScenarioContext,
  submitter: SteadySubmitter,
  killedAtMs: number,
): Promise<void> {
  const before = submitter.acknowledged.length;
  for (;;) {
    const remainingMs = killedAtMs + sizes.forMs - Date.now();
    if (remainingMs <= 0) break;
    await sleep(Math.min(remainingMs, 200), undefined, { signal });
    const seconds = Math.round((Date.now() - killedAtMs) / 1_000);
    const text = `s without Redis; ${submitter.acknowledged.length - before} submissions acknowledged`;
    narration.showProgress(seconds, Math.round(sizes.forMs / 1_000), text);
  }
  narration.announce(
    `${submitter.acknowledged.length - before} submissions were acknowledged meanwhile`,
  );
}
