// Runs the Redis of deploy/kubernetes/production with its own scripts and pod names, along with a node and a
// gateway that use the overlay's config.
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { buildCli, cliEntry, packageRoot } from "../cli/built-cli.js";
import type { TaskView } from "../support/mesh-http.js";
import { redisBinary } from "../support/redis-server.js";
import { runProgram } from "../support/run-program.js";
import { waitFor } from "../support/wait-for.js";
import { Network } from "./network.js";

const OVERLAY = path.join(packageRoot, "deploy/kubernetes/production");
const PODS = ["redis-0", "redis-1", "redis-2"];
const UNSECURED = { tls: { insecure: true }, access: {} };
const PASSWORD = "secret";
/** A sentinel that stalls for 2 s enters TILT mode and makes no decisions for 30 s. */
const WAIT_LIMIT_MS = 100_000;

test("a server starts on a new volume before any sentinel", () => {
  const cwd = mkdtempSync(path.join(tmpdir(), "taskmesh-volume-"));
  onTestFinished(() => rmSync(cwd, { recursive: true }));
  writeFileSync(path.join(cwd, "redis-cli"), "#!/bin/sh\nexit 1\n", { mode: 0o755 });
  writeFileSync(path.join(cwd, "redis-server"), '#!/bin/sh\necho "$@"\n', { mode: 0o755 });
  const env = { PATH: `${cwd}:/usr/bin:/bin`, HOSTNAME: "redis-1", REDISCLI_AUTH: PASSWORD };

  const output = execFileSync("sh", [path.join(OVERLAY, "redis/server.sh")], { cwd, env });

  expect(String(output)).toContain("--replicaof redis-0.redis 6379");
});

describe("the production Redis", { timeout: 3 * WAIT_LIMIT_MS }, () => {
  const network = new Network([...PODS.map((pod) => `${pod}.redis`), "node-0", "gateway"]);
  let missing: string;
  beforeAll(async () => {
    buildCli();
    // The scripts find the image's programs on PATH.
    const hasPrograms = (await runProgram("sh", ["-c", "command -v redis-server redis-cli"])).ok;
    missing = hasPrograms ? await network.prepare() : `redis-cli beside ${redisBinary()}`;
    if (missing !== "") return;
    for (const pod of PODS) startPod(pod);
    // The overlay's certificates and tokens are mounted secrets; secured-pods.test.ts covers them.
    const overlay = JSON.parse(
      readFileSync(path.join(OVERLAY, "cluster.config.json"), "utf8"),
    ) as object;
    const config = path.join(network.diskOf("gateway"), "cluster.config.json");
    writeFileSync(config, JSON.stringify({ ...overlay, ...UNSECURED }));
    const settings = {
      TASKMESH_CONFIG: config,
      TASKMESH_REDIS_PASSWORD: PASSWORD,
    };
    network.start("node-0", [process.execPath, cliEntry, "node"], {
      ...{ ...settings, TASKMESH_DATA: network.diskOf("node-0"), TASKMESH_NODE_ID: "node-0" },
      ...{ TASKMESH_NODES_HOST: "0.0.0.0", TASKMESH_NODES_ADVERTISE_HOST: "node-0" },
      // One node is enough to test the connection to Redis.
      ...{ TASKMESH_NODES: "1", TASKMESH_NODES_VOTERS: "1" },
    });
    network.start("gateway", [process.execPath, cliEntry, "gateway"], settings);
  }, 120_000);
  afterAll(() => network.remove());
  beforeEach((context) => {
    if (missing !== "")
      context.skip(`root on Linux, with networks of its own, is missing: ${missing}`);
  });

  function startPod(pod: string): void {
    const settings = { HOSTNAME: pod, REDISCLI_AUTH: PASSWORD };
    for (const part of ["server", "sentinel"]) {
      const script = path.join(OVERLAY, "redis", `${part}.sh`);
      network.start(`${pod}.redis`, ["sh", script], settings, `${pod} ${part}`);
    }
  }

  /** Sends a command to a pod's server, or to its sentinel, which needs no password. */
  const ask = async (pod: string, part: "server" | "sentinel", ...question: readonly string[]) => {
    const way = part === "server" ? ["-a", PASSWORD, "--no-auth-warning"] : ["-p", "26379"];
    return (await network.run("redis-cli", ["-h", `${pod}.redis`, ...way, ...question])).output;
  };

  /** Shortens the sentinel's polling and gossip intervals, which default to seconds. */
  const hurry = (pod: string) =>
    waitFor("the pod's sentinel accepts the settings", async () => {
      const periods = ["info-period", "200", "ping-period", "200", "publish-period", "200"];
      const patience = ["taskmesh", "down-after-milliseconds", "1000"];
      const answers = [
        await ask(pod, "sentinel", "sentinel", "debug", ...periods),
        await ask(pod, "sentinel", "sentinel", "set", ...patience),
      ];
      return answers.every((answer) => answer === "OK\n");
    });

  /**
   * Waits until every sentinel knows all servers. Before that, a sentinel finds no replica to promote and waits
   * before it retries.
   */
  const whole = () =>
    waitFor(
      "every sentinel knows all servers",
      async () => {
        const answers = await Promise.all(
          PODS.map((pod) => ask(pod, "sentinel", "info", "sentinel")),
        );
        return answers.every((answer) => /status=ok,.*slaves=2,sentinels=3/.test(answer));
      },
      WAIT_LIMIT_MS,
    );

  /** Task lists are read only from Redis. */
  const listed = (id: string) =>
    waitFor(
      "the task is listed as completed",
      async () => {
        const { tasks } = await network.cli<{ tasks: TaskView[] }>("tasks");
        return tasks.some((task) => task.id === id && task.status === "completed");
      },
      WAIT_LIMIT_MS,
    );

  test("fails over when its primary dies, and the mesh follows", async () => {
    await Promise.all(PODS.map(hurry));
    const before = await waitFor("a task is accepted", () =>
      network.cli<TaskView>("submit", "process", "1", "--wait"),
    );
    await listed(before.id);
    await whole();

    await network.kill("redis-0 server");
    await network.kill("redis-0 sentinel");
    const { id } = await network.cli<TaskView>("submit", "process", "2");
    await listed(id);

    startPod("redis-0");
    await waitFor("redis-0 has rejoined as a replica", async () =>
      /^slave\nredis-[12]\.redis\n/.test(await ask("redis-0", "server", "role")),
    );
    expect(await network.stop("node-0")).toBe(0);
  });
});
