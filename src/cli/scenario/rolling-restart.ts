// Scenario: each node is restarted gracefully in turn under steady load. No submission is rejected, and clients
// notice only a delay during leadership transfer.
import { waitForActiveNodes } from "./scenario-mesh.js";
import {
  type Outcome,
  type Scenario,
  type ScenarioContext,
  figure,
  auditCheck,
  completedOnceCheck,
  waitUntilFinished,
} from "./scenario.js";
import { median, perSecond } from "./statistics.js";
import { SteadySubmitter } from "./steady-submitter.js";
import { until } from "../../tooling/until.js";

const NODES = 3;
/** Target for the median of the longest wait in each leadership transfer. */
const TARGET_WAIT_MS = 300;
/** The limit for that median, even on a busy machine. */
const MAX_WAIT_MS = 5_000;

interface Restart {
  readonly fromMs: number;
  readonly toMs: number;
  readonly wasLeader: boolean;
}

export const rollingRestart: Scenario = {
  meshSpec: { nodes: NODES },

  async run(context: ScenarioContext): Promise<Outcome> {
    const { steps, sizes } = context;
    const submitter = new SteadySubmitter(context, sizes.taskMs, 1_000 / sizes.rate);
    await steps.next(
      `${sizes.rate} tasks of ${sizes.taskMs} ms are submitted per second`,
      "each node restarts gracefully in turn; the leader transfers leadership first",
    );
    const startedAtMs = Date.now();
    await submitter.start();

    const restarts: Restart[] = [];
    for (let turn = 0; turn < NODES * sizes.rounds; turn += 1) {
      restarts.push(await restart(context, submitter, `n${1 + (turn % NODES)}`));
    }
    await submitter.continueLoad();
    const submittedForMs = Date.now() - startedAtMs;
    await submitter.stop();

    const ids = submitter.acknowledged.map(({ id }) => id);
    const tasks = await waitUntilFinished(context, ids);
    await steps.report("every task has finished", "no client had to retry");
    const leaderRestarts = restarts.filter(({ wasLeader }) => wasLeader);
    const waitsMs = leaderRestarts.map((one) => longestWaitMs(submitter, one));
    const medianMs = median(waitsMs);
    const followerRestarts = restarts.filter(({ wasLeader }) => !wasLeader);
    return {
      figures: [
        figure("restarts", "nodes restarted", restarts.length),
        figure("handovers", "… that led", leaderRestarts.length),
        figure("acknowledged", "total tasks acknowledged", ids.length),
        figure(
          "submissionsPerSecond",
          "acknowledged per second",
          perSecond(ids.length, submittedForMs),
          "1/s",
        ),
        figure("refused", "submissions rejected", submitter.rejections.length),
        figure(
          "handoverWaitMedianMs",
          "longest wait while a leader was restarted (median)",
          medianMs,
          "ms",
        ),
        figure("handoverWaitMaxMs", "… (slowest)", Math.max(...waitsMs), "ms"),
        figure(
          "followerWaitMaxMs",
          "longest wait while a follower was restarted",
          Math.max(0, ...followerRestarts.map((one) => longestWaitMs(submitter, one))),
          "ms",
        ),
      ],
      promises: [
        submitter.noRejectionCheck("no submission is rejected"),
        {
          promise:
            `no submission waits for longer than a handover takes (median ${TARGET_WAIT_MS} ms; ` +
            `on a busy machine ${MAX_WAIT_MS} ms)`,
          found: `${medianMs} ms`,
          held: medianMs <= MAX_WAIT_MS,
        },
        completedOnceCheck(ids, tasks, submitter.unknownOutcomes),
        await auditCheck(context),
      ],
    };
  },
};

async function restart(
  { mesh, narration, signal }: ScenarioContext,
  submitter: SteadySubmitter,
  id: string,
): Promise<Restart> {
  const findLeaderId = async (): Promise<string | undefined> =>
    (await mesh.client.cluster()).leader?.id;
  const leader = await until("there is a leader", findLeaderId, { signal });
  const fromMs = Date.now();
  await mesh.restartNode(id);
  await waitForActiveNodes(mesh.client, NODES, { signal });
  const restarted = { fromMs, toMs: Date.now(), wasLeader: leader === id };
  narration.announce(
    `${id}${leader === id ? ", the leader," : ""} was stopped and is back after ` +
      `${restarted.toMs - fromMs} ms; no submission waited longer than ` +
      `${longestWaitMs(submitter, restarted)} ms`,
  );
  return restarted;
}

function longestWaitMs(submitter: SteadySubmitter, { fromMs, toMs }: Restart): number {
  return Math.max(0, ...submitter.sentIn(fromMs, toMs).map(({ latencyMs: tookMs }) => tookMs));
}
