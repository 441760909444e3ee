// Tests that the Prometheus and Grafana files in deploy/ are valid and use only documented metrics.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { beforeAll, describe, expect, test, type TestContext } from "vitest";
import { parse } from "yaml";
import { runProgram } from "../../support/run-program.js";

const root = fileURLToPath(new URL("../../..", import.meta.url));
const read = (file: string) => readFileSync(path.join(root, file), "utf8");
const rules = read("deploy/prometheus/taskmesh.rules.yml");
const dashboard = read("deploy/grafana/taskmesh.json");
const scaling = read("deploy/kubernetes/workers/scaling.yaml");

/** Returns every dashboard query with its variables substituted. */
function queries(): string[] {
  return Array.from(dashboard.matchAll(/"expr": ("(?:[^"\\]|\\.)*")/g), ([, text = ""]) =>
    (JSON.parse(text) as string)
      .replaceAll("$__rate_interval", "1m")
      .replaceAll("$job", "taskmesh")
      .replaceAll("$queue", ".*"),
  );
}

describe("the alerts and the dashboard", () => {
  test("use only metrics listed in docs/reference/metrics.md", () => {
    const page = read("docs/reference/metrics.md");
    const used = [rules, dashboard, scaling].flatMap((text) => text.match(/\btaskmesh_\w+/g) ?? []);
    const names = new Set(used.map((name) => name.replace(/_bucket$/, "")));

    expect(names.size).toBeGreaterThan(30);
    expect([...names].filter((name) => !page.includes(`\`${name}\``))).toEqual([]);
  });

  test("every alert has a test in which it fires", () => {
    const tests = read("deploy/prometheus/taskmesh.test.yml");
    const alerts = Array.from(rules.matchAll(/alert: (\w+)/g), ([, name = ""]) => name);

    expect(alerts.length).toBeGreaterThan(10);
    expect(alerts.filter((name) => !tests.includes(name))).toEqual([]);
  });
});

/** Returns the query that autoscales workers. */
function scalingQuery(): string {
  const { spec } = parse(scaling) as {
    readonly spec: {
      readonly triggers: readonly [{ readonly metadata: { readonly query: string } }];
    };
  };
  return spec.triggers[0].metadata.query;
}

describe("promtool", () => {
  let isInstalled = false;
  beforeAll(async () => {
    isInstalled = (await runProgram("promtool", ["--version"])).ok;
  });

  async function promtool(context: TestContext, args: readonly string[]): Promise<void> {
    if (!isInstalled) context.skip("promtool is missing");
    const { ok, output } = await runProgram("promtool", args);
    expect(ok, output).toBe(true);
  }

  test("accepts the configuration", async (context) => {
    await promtool(context, [
      "check",
      "config",
      path.join(root, "deploy/prometheus/prometheus.yml"),
    ]);
  });

  test("accepts the syntax of the configuration for compose.yaml", async (context) => {
    const file = path.join(root, "deploy/compose/prometheus.yml");
    await promtool(context, ["check", "config", "--syntax-only", file]);
  });

  test("passes the alert tests", async (context) => {
    await promtool(context, [
      "test",
      "rules",
      path.join(root, "deploy/prometheus/taskmesh.test.yml"),
    ]);
  });

  /** Runs promtool on a temporary file with these contents. */
  async function promtoolWith(
    context: TestContext,
    args: readonly string[],
    contents: object,
  ): Promise<void> {
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-queries-"));
    const file = path.join(folder, "queries.json");
    // JSON is valid YAML.
    writeFileSync(file, JSON.stringify(contents));
    try {
      await promtool(context, [...args, file]);
    } finally {
      rmSync(folder, { recursive: true, force: true });
    }
  }

  test("can parse each query of the dashboard", async (context) => {
    const recorded = queries().map((expr, at) => ({ record: `query_${at}`, expr }));
    const groups = [{ name: "dashboard", rules: recorded }];
    await promtoolWith(context, ["check", "rules"], { groups });
  });

  test("evaluates the scaling query to the backlog, 0 for an empty queue and no value without Redis", async (context) => {
    const series = (queue: string, state: string, values: string) => ({
      series: `taskmesh_tasks{queue="${queue}", state="${state}", instance="n1"}`,
      values,
    });
    const expectationAt = (evalTime: string, ...samples: readonly number[]) => ({
      expr: scalingQuery(),
      eval_time: evalTime,
      exp_samples: samples.map((value) => ({ labels: "{}", value })),
    });
    const input = [
      series("words", "pending", "5 stale"),
      series("words", "running", "3 stale"),
      series("words", "dead", "7 stale"),
      series("other", "pending", "9 9 stale"),
    ];
    const cases = [expectationAt("0m", 8), expectationAt("1m", 0), expectationAt("2m")];
    const tests = [{ interval: "1m", input_series: input, promql_expr_test: cases }];
    await promtoolWith(context, ["test", "rules"], { tests });
  });
});
