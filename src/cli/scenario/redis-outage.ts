// Scenario: Redis is killed and stays down for a while under steady load. No submission is rejected, tasks keep
// running, and Redis catches up with the log afterwards.
import {
  type Outcome,
  type Scenario,
  type ScenarioContext,
  figure,
  auditCheck,
  completedOnceCheck,
  waitUntilFinished,
  waitOutFault,
} from "./scenario.js";
import { quantile } from "./statistics.js";
import { SteadySubmitter } from "./steady-submitter.js";
import { until } from "../../tooling/until.js";

const TASK_MS = 100;

export const redisOutage: Scenario = {
  meshSpec: { nodes: 3 },

  async run(context: ScenarioContext): Promise<Outcome> {
    const { mesh, narration, steps, sizes, signal } = context;
    const submitter = new SteadySubmitter(context, TASK_MS, 1_000 / sizes.rate);
    narration.announce(`${sizes.rate} tasks of ${TASK_MS} ms each are submitted per second`);
    await submitter.start();

    await steps.next(
      `kill -9 of Redis, for ${sizes.forMs / 1_000} s`,
      "the nodes work from the replicated log; Redis is updated later",
      { path: "/health", redis: "info persistence" },
    );
    await mesh.launcher.killRedis();
    const killedAtMs = Date.now();
    const before = submitter.acknowledged.length;
    const meanwhile = (): number => submitter.acknowledged.length - before;
    const progress = (): string => `s without Redis; ${meanwhile()} submissions acknowledged`;
    await waitOutFault(context, killedAtMs, progress);
    narration.announce(`${meanwhile()} submissions were acknowledged meanwhile`);
    await steps.next(
      "Redis restarts with its existing data",
      "the leader resumes from the last entry that Redis applied",
      { path: "/health", redis: "ping" },
    );
    const startedAtMs = Date.now();
    await mesh.launcher.restartRedis();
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
    await submitter.continueLoad();
    await submitter.stop();

    const ids = submitter.acknowledged.map(({ id }) => id);
    const tasks = await waitUntilFinished(context, ids);
    narration.announce("every task has finished");
    const duringOutage = submitter.sentIn(killedAtMs, restoredAtMs);
    const latenciesMs = duringOutage.map(({ latencyMs }) => latencyMs);
    const label = "response during the outage";
    const completedDuring = tasks.filter(
      ({ finishedAt = 0 }) => finishedAt >= killedAtMs && finishedAt < restoredAtMs,
    ).length;
    return {
      figures: [
        figure("outageMs", "Redis was down for", restoredAtMs - killedAtMs, "ms"),
        figure("acknowledged", "total tasks acknowledged", ids.length),
        figure("acknowledgedDuring", "… submitted during the outage", duringOutage.length),
        figure(
          "acknowledgedPerSecond",
          "… per second",
          Math.round((duringOutage.length * 1_000) / (restoredAtMs - killedAtMs)),
        ),
        figure("completedDuring", "tasks completed during the outage", completedDuring),
        figure("ackMedianMs", `${label} (median)`, quantile(latenciesMs, 0.5), "ms"),
        figure("ackP99Ms", `${label} (99 %)`, quantile(latenciesMs, 0.99), "ms"),
        figure("refused", "submissions rejected", submitter.rejections.length),
        figure("caughtUpMs", "Redis caught up after", catchUpMs, "ms"),
      ],
      promises: [
        submitter.noRejectionCheck("no submission is rejected during the outage"),
        {
          promise: "tasks still complete during the outage",
          found: `${completedDuring} were`,
          held: completedDuring > 0,
        },
        completedOnceCheck(ids, tasks, submitter.unknownOutcomes),
        await auditCheck(context),
      ],
    };
  },
};
