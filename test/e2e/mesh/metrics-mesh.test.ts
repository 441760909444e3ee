// Tests that a real mesh's metrics sum correctly across nodes and leader changes, and match
// docs/reference/metrics.md.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { freePorts } from "../../support/free-ports.js";
import { type ExportedMetric, parseMetrics, sumOf } from "../../support/prometheus-text.js";
import { runProgram } from "../../support/run-program.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const root = fileURLToPath(new URL("../../..", import.meta.url));

interface Target {
  readonly targets: readonly [string];
  readonly labels: { readonly instance: string };
}

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

async function fetchText(url: string): Promise<string> {
  const response = await fetch(url);
  if (response.status !== 200) throw new Error(`${url} answers ${response.status}`);
  return response.text();
}

/** Returns each node's metrics text, keyed by node ID. */
async function scrapeNodes(): Promise<ReadonlyMap<string, string>> {
  const targets = await mesh.http.expectOk<readonly Target[]>("GET", "/metrics/targets");
  const scrapes = targets.map(async ({ targets: [address], labels }): Promise<[string, string]> => {
    return [labels.instance, await fetchText(`http://${address}/metrics`)];
  });
  return new Map(await Promise.all(scrapes));
}

const gatewayText = () => fetchText(`${mesh.http.url}/metrics`);

async function nodeMetrics(): Promise<readonly ReadonlyMap<string, ExportedMetric>[]> {
  return [...(await scrapeNodes()).values()].map(parseMetrics);
}

async function sumOverNodes(name: string, labels?: Readonly<Record<string, string>>) {
  return (await nodeMetrics()).reduce((sum, metrics) => sum + sumOf(metrics, name, labels), 0);
}

async function submitTasks(count: number): Promise<void> {
  const items = Array.from({ length: count }, () => ({ type: "process", queue: "mail" }));
  await mesh.http.expectOk("POST", "/tasks/batch", items);
}

describe("the metrics of a mesh", () => {
  test("count each task once across a leader change", async () => {
    await submitTasks(20);
    await waitFor("20 completed tasks are counted", async () => {
      return (await sumOverNodes("taskmesh_tasks_completed_total")) === 20;
    });
    const oldLeader = await mesh.leader();
    await mesh.http.expectOk("POST", "/cluster/transfer", {});
    await waitFor("another node is the leader", () => {
      const leader = mesh.currentLeader();
      return leader !== undefined && leader !== oldLeader;
    });
    await submitTasks(10);
    await waitFor("30 completed tasks are counted", async () => {
      return (await sumOverNodes("taskmesh_tasks_completed_total")) === 30;
    });

    const labels = { queue: "mail", type: "process" };
    expect(await sumOverNodes("taskmesh_tasks_submitted_total", labels)).toBe(30);
    // A leader reports no counts while it confirms its leadership after a stall.
    const nodesWithCounts = async () =>
      (await nodeMetrics()).filter(
        (metrics) => (metrics.get("taskmesh_tasks")?.series.length ?? 0) > 0,
      );
    await expect.poll(nodesWithCounts).toHaveLength(1);
  });

  test("report the backlog of a queue that appears after many others", async () => {
    const others = Array.from({ length: 60 }, (_, at) => ({ type: "process", queue: `q${at}` }));
    await mesh.http.expectOk("POST", "/tasks/batch", others);
    await mesh.http.expectOk("POST", "/queues/words/pause");
    await mesh.http.expectOk(
      "POST",
      "/tasks/batch",
      Array(20).fill({ type: "process", queue: "words" }),
    );
    const queue = { queue: "words" };

    const metrics = await waitFor("the queue has its own series", async () =>
      (await nodeMetrics()).find(
        (one) => sumOf(one, "taskmesh_tasks", { ...queue, state: "pending" }) === 20,
      ),
    );
    await mesh.http.expectOk("POST", "/queues/words/resume");

    expect(sumOf(metrics, "taskmesh_oldest_waiting_seconds", queue)).toBeGreaterThan(0);
    expect(await sumOverNodes("taskmesh_tasks_submitted_total", queue)).toBe(20);
  });

  test("match the documentation exactly", async () => {
    const exported = [...(await nodeMetrics()), parseMetrics(await gatewayText())].flatMap(
      (all) => [...all],
    );
    const page = readFileSync(path.join(root, "docs/reference/metrics.md"), "utf8");
    // A relay exports the outbox's metrics, not the mesh.
    const rows = Array.from(
      page.matchAll(/^\| `((?!taskmesh_outbox)\w+)`( \(histogram\))?(.*?) +\| (.*?) +\|$/gm),
      ([, name = "", histogram, labels = "", help = ""]) => {
        const plainType = name.endsWith("_total") ? "counter" : "gauge";
        return { name, type: histogram ? "histogram" : plainType, labels, help };
      },
    );
    const taskmeshMetrics = exported.filter(([name]) => name.startsWith("taskmesh_"));

    const documented = new Map(rows.map(({ name, type, help }) => [name, { type, help }]));
    expect(Object.fromEntries(documented)).toEqual(
      Object.fromEntries(taskmeshMetrics.map(([name, { type, help }]) => [name, { type, help }])),
    );
    const missing = taskmeshMetrics.flatMap(([name, { series }]) => {
      const { labels = "" } = rows.find((row) => row.name === name) ?? {};
      const used = new Set(series.flatMap((one) => Object.keys(one.labels)));
      used.delete("le");
      return [...used]
        .filter((label) => !labels.includes(`\`${label}\``))
        .map((label) => `${name} ${label}`);
    });
    expect(missing).toEqual([]);
    for (const [name] of exported.filter(([one]) => !one.startsWith("taskmesh_"))) {
      expect(name).toMatch(/^(process|nodejs)_/);
    }
  });

  test("have the buckets that alerts rely on", async () => {
    const [metrics] = await nodeMetrics();
    const bucketBounds = (name: string) => {
      const buckets = (metrics?.get(name)?.series ?? []).filter((one) =>
        one.name.endsWith("_bucket"),
      );
      return [
        ...new Set(buckets.map(({ labels }) => Number(labels["le"]?.replace("+Inf", "Infinity")))),
      ];
    };
    await waitFor("a peer round trip has been measured", async () => {
      return (await sumOverNodes("taskmesh_peer_round_trip_seconds")) > 0;
    });

    expect(bucketBounds("taskmesh_raft_fsync_seconds")).toEqual([
      ...Array.from({ length: 14 }, (_, at) => 2 ** at / 1_000),
      Infinity,
    ]);
    expect(bucketBounds("taskmesh_peer_round_trip_seconds")).toEqual([
      ...Array.from({ length: 16 }, (_, at) => 2 ** at / 10_000),
      Infinity,
    ]);
  });

  test("omit only the task counts while Redis hangs", async () => {
    mesh.redis.freeze();
    try {
      // Makes the cached counts stale.
      await submitTasks(1);
      const nodes = await nodeMetrics();

      expect(nodes.flatMap((metrics) => metrics.get("taskmesh_tasks")?.series ?? [])).toEqual([]);
      expect(nodes.map((metrics) => sumOf(metrics, "taskmesh_raft_has_leader"))).toEqual([1, 1, 1]);
    } finally {
      mesh.redis.thaw();
    }
  });

  test("pass promtool's checks", async (context) => {
    if (!(await runProgram("promtool", ["--version"])).ok) context.skip("promtool is missing");
    const all = [...(await scrapeNodes()).values(), await gatewayText()];

    const results = await Promise.all(
      all.map((text) => runProgram("promtool", ["check", "metrics"], text)),
    );

    expect(results).toEqual(all.map(() => ({ ok: true, output: "" })));
  });

  test("are scraped by a real Prometheus from the nodes that the gateway lists", async (context) => {
    if (!(await runProgram("prometheus", ["--version"])).ok) context.skip("prometheus is missing");
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-prometheus-"));
    const [port = 0] = await freePorts(1);
    const shipped = readFileSync(path.join(root, "deploy/prometheus/prometheus.yml"), "utf8");
    const config = shipped
      .replaceAll("127.0.0.1:5000", new URL(mesh.http.url).host)
      .replaceAll("10s", "1s")
      .replace("taskmesh.rules.yml", path.join(root, "deploy/prometheus/taskmesh.rules.yml"));
    writeFileSync(path.join(folder, "prometheus.yml"), config);
    const prometheus = spawn(
      "prometheus",
      [
        `--config.file=${path.join(folder, "prometheus.yml")}`,
        `--storage.tsdb.path=${path.join(folder, "data")}`,
        `--web.listen-address=127.0.0.1:${port}`,
      ],
      { stdio: "ignore" },
    );
    const exited = once(prometheus, "exit");
    try {
      const query = encodeURIComponent('count by (job) (up{job=~"taskmesh.*"} == 1)');
      const up = await waitFor("every node and the gateway have been scraped", async () => {
        const response = await fetch(`http://127.0.0.1:${port}/api/v1/query?query=${query}`);
        const { data } = (await response.json()) as {
          readonly data: {
            readonly result: readonly { metric: { job: string }; value: [number, string] }[];
          };
        };
        const results = new Map(data.result.map(({ metric, value }) => [metric.job, value[1]]));
        return results.get("taskmesh") === "3" && results.get("taskmesh-gateway") === "1";
      });
      expect(up).toBe(true);
    } finally {
      prometheus.kill("SIGKILL");
      await exited;
      rmSync(folder, { recursive: true, force: true });
    }
  });
});
