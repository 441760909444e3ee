// Tests the Prometheus exposition format and the metrics server.
import { afterEach, describe, expect, test } from "vitest";
import { exponentialBuckets, Metrics } from "../../../../src/platform/telemetry/metrics.js";
import {
  type MetricsServer,
  serveMetrics,
} from "../../../../src/platform/telemetry/metrics-server.js";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { webPageCheck } from "../../../../src/security/access/web-pages.js";
import { parseMetrics } from "../../../support/prometheus-text.js";

describe("metrics", () => {
  test("an unknown value has no series", async () => {
    const metrics = new Metrics();
    let value: number | undefined = 3;
    metrics.gauge({ name: "depth", help: "How deep." }, () => value);

    const known = parseMetrics(await metrics.text()).get("depth");
    value = undefined;
    const unknown = parseMetrics(await metrics.text()).get("depth");

    expect(known?.series).toMatchObject([{ value: 3 }]);
    expect(unknown).toEqual({ type: "gauge", help: "How deep.", series: [] });
  });

  test("removed series are no longer exported", async () => {
    const metrics = new Metrics();
    let queues = ["mail", 'odd"\\'];
    const description = { name: "tasks_total", help: "All.", labels: ["queue"] } as const;
    metrics.totals(description, () => queues.map((queue) => [{ queue }, 1] as const));

    const before = parseMetrics(await metrics.text()).get("tasks_total");
    queues = ["mail"];
    const after = parseMetrics(await metrics.text()).get("tasks_total");

    expect(before?.series.map(({ labels }) => labels["queue"])).toEqual(["mail", 'odd\\"\\\\']);
    expect(after?.series).toMatchObject([{ labels: { queue: "mail" }, value: 1 }]);
  });

  test("an externally counted histogram is exported like any other", async () => {
    const metrics = new Metrics();
    const buckets = exponentialBuckets(0.25, 3);
    const histogram = metrics.histogram({ name: "own", help: "Own.", labels: ["queue"] }, buckets);
    for (const value of [0.25, 0.3, 9]) histogram.observe({ queue: "mail" }, value);
    metrics.bucketed({ name: "other", help: "Own.", labels: ["queue"] }, buckets, () => [
      {
        ...{ labels: { queue: "mail" }, count: 3, sum: 9.55 },
        countUpTo: (bound) => [0.25, 0.3, 9].filter((value) => value <= bound).length,
      },
    ]);

    const text = await metrics.text();
    const parts = text.trim().split("\n\n");

    expect(parts[1]).toBe(parts[0]?.replaceAll("own", "other"));
    expect(text).toContain('own_bucket{le="0.5",queue="mail"} 2');
  });

  test("doubling bucket bounds have no floating-point noise", () => {
    expect(exponentialBuckets(0.0001, 16).slice(-3)).toEqual([0.8192, 1.6384, 3.2768]);
  });
});

describe("the metrics server", () => {
  let server: MetricsServer | undefined;
  afterEach(() => server?.close());

  async function start(text: () => Promise<string>, onError = (): void => undefined) {
    const check = webPageCheck(configSchema.parse({}), true);
    server = await serveMetrics({ host: "127.0.0.1", port: 0, text, onError, check });
    return `http://127.0.0.1:${server.port}`;
  }

  test("serves GET /metrics and rejects other requests", async () => {
    const url = await start(() => Promise.resolve("a 1\n"));

    const response = await fetch(`${url}/metrics?name=a`);
    const others = await Promise.all([
      fetch(url),
      fetch(`${url}/metrics`, { method: "POST" }),
      fetch(`${url}/metrics`, { headers: { origin: "https://elsewhere.example" } }),
    ]);

    expect(response.headers.get("content-type")).toBe("text/plain; version=0.0.4; charset=utf-8");
    expect(await response.text()).toBe("a 1\n");
    expect(others.map(({ status }) => status)).toEqual([404, 405, 403]);
  });

  test("returns 500 if collection fails, and keeps serving", async () => {
    const errors: unknown[] = [];
    let isBroken = true;
    const url = await start(
      () => (isBroken ? Promise.reject(new Error("no")) : Promise.resolve("a 1\n")),
      (...error: unknown[]) => void errors.push(...error),
    );

    const broken = await fetch(`${url}/metrics`);
    isBroken = false;
    const recovered = await fetch(`${url}/metrics`);

    expect([broken.status, recovered.status]).toEqual([500, 200]);
    expect(errors).toHaveLength(1);
  });
});
