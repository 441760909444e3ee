// Tests the statistics and their history on a real mesh. Every node has them, regardless of which one leads.
import { afterAll, beforeAll, expect, test } from "vitest";
import type { StatisticsJson } from "../../../src/contract/resources/statistics.js";
import type { GetStatisticsResponse } from "../../../src/gen/mesh/v1/statistics.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const TASKS = 30;
/** An interval is reported only after it ends. */
const REPORT_TIMEOUT_MS = 60_000;

interface StatisticsView {
  readonly stepMs: number;
  readonly all: { readonly completedPerSecond: readonly (number | null)[] };
  readonly queues: Readonly<Record<string, { readonly pending: readonly (number | null)[] }>>;
}

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

const fromGateway = () => mesh.http.expectOk<StatisticsView>("GET", "/statistics");

function fromNode(id: string): Promise<GetStatisticsResponse> {
  return new Promise((resolve, reject) => {
    const request = { windowMs: 0, queue: "", type: "" };
    mesh.at(id).cluster.getStatistics(request, (error, response) => {
      if (error === null) resolve(response);
      else reject(error);
    });
  });
}

function completedCount({ stepMs, all }: StatisticsView): number {
  const perSecond = all.completedPerSecond.reduce<number>((sum, rate) => sum + (rate ?? 0), 0);
  return Math.round((perSecond * stepMs) / 1_000);
}

test("statistics survive a leader failure, and a restarted node rebuilds them from its log", async () => {
  const items = Array.from({ length: TASKS }, () => ({ type: "process", queue: "mail" }));
  await mesh.http.expectOk("POST", "/tasks/batch", items);
  await waitFor(
    "the statistics show every task completed and a sample with none pending",
    async () => {
      const statistics = await fromGateway();
      return (
        completedCount(statistics) === TASKS && statistics.queues["mail"]?.pending.at(-1) === 0
      );
    },
    REPORT_TIMEOUT_MS,
  );

  const leader = await mesh.leader();
  mesh.kill(leader);
  const others = [...mesh.nodes.keys()];
  await mesh.leaderAmong(others);
  const after = await waitFor(
    "a surviving node reports a sampled step",
    async () => {
      const statistics = await fromGateway();
      const isSampled = typeof statistics.queues["mail"]?.pending.at(-1) === "number";
      return isSampled && completedCount(statistics) > 0 && statistics;
    },
    REPORT_TIMEOUT_MS,
  );
  await mesh.restart(leader);

  expect(completedCount(after)).toBe(TASKS);
  expect(after.queues["mail"]?.pending.at(-1)).toBe(0);
  await waitFor(
    "the restarted node reports the same count",
    async () => {
      const { all } = await fromNode(leader);
      return all?.completed.reduce((sum, count) => sum + (count || 0), 0) === TASKS;
    },
    REPORT_TIMEOUT_MS,
  );
}, 180_000);

test("the history counts each task once across a failover and a restart from snapshots", async () => {
  const submit = () =>
    mesh.http.expectOk(
      "POST",
      "/tasks/batch",
      Array(TASKS).fill({ type: "process", queue: "held" }),
    );
  const ids = [...mesh.nodes.keys()];
  await mesh.http.expectOk("POST", "/queues/held/pause");
  await submit();
  const leader = await mesh.leader();
  mesh.kill(leader);
  await mesh.leaderAmong(ids.filter((id) => id !== leader));
  await submit();
  await mesh.restart(leader);
  await mesh.ready(ids.length);
  await Promise.all([...mesh.nodes.values()].map(({ raft }) => raft.takeSnapshot()));
  await Promise.all(ids.map((id) => mesh.stopNode(id)));
  await Promise.all(ids.map((id) => mesh.startNode(id)));
  await mesh.ready(ids.length);
  await submit();

  const { queues, types } = await waitFor(
    "the history has the whole backlog",
    async () => {
      const history = await mesh.http.expectOk<StatisticsJson>(
        "GET",
        "/statistics?from=1h&breakdown=true",
      );
      const { pending = [], submitted = [] } = history.queues["held"] ?? {};
      return pending[0] === 3 * TASKS && Number(submitted[0]) >= 3 * TASKS && history;
    },
    REPORT_TIMEOUT_MS,
  );

  expect(queues["held"]?.submitted).toEqual([3 * TASKS]);
  expect(types["process"]?.pending).toEqual([3 * TASKS]);
}, 180_000);
