// Runs the Redis of deploy/kubernetes/production with its own scripts and pod names, along with a node and a
// gateway that use the overlay's config.
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { buildCli, cliEntry, packageRoot } from "../../support/built-cli.js";
import type { TaskView } from "../../support/mesh-http.js";
import { redisBinary } from "../../support/redis-server.js";
import { runProgram } from "../../support/run-program.js";
import { waitFor } from "../../support/wait-for.js";
import { Network } from "./network.js";

const OVERLAY = path.join(packageRoot, "deploy/kubernetes/production");
const PODS = ["redis-0", "redis-1", "redis-2"];
const UNSECURED = { tls: { insecure: true }, access: {} };
const PASSWORD = "secret";
/** A sentinel that stalls for 2 s enters TILT mode and makes no decisions for 30 s. */
const TIMEOUT_MS = 100_000;

test("a server starts on a new volume before any sentinel", () => {
  const cwd = mkdtempSync(path.join(tmpdir(), "taskmesh-volume-"));
  onTestFinished(() => rmSync(cwd, { recursive: true }));
  writeFileSync(path.join(cwd, "redis-cli"), "#!/bin/sh\nexit 1\n", { mode: 0o755 });
  writeFileSync(path.join(cwd, "redis-server"), '#!/bin/sh\necho "$@"\n', { mode: 0o755 });
  const env = { PATH: `${cwd}:/usr/bin:/bin`, HOSTNAME: "redis-1", REDISCLI_AUTH: PASSWORD };

  const output = execFileSync("sh", [path.join(OVERLAY, "redis/server.sh")], { cwd, env });

  expect(String(output)).toContain("--replicaof redis-0.redis 6379");
});

describe("the production Redis", { timeout: 3 * TIMEOUT_MS }, () => {
  const network = new Network([...PODS.map((pod) => `${pod}.redis`), "node-0", "gateway"]);
  let skipReason: string;
  beforeAll(async () => {
    buildCli();
    // The scripts find the image's programs on PATH.
    const hasPrograms = (await runProgram("sh", ["-c", "command -v redis-server redis-cli"])).ok;
    skipReason = hasPrograms ? await network.prepare() : `redis-cli beside ${redisBinary()}`;
    if (skipReason !== "") return;
    for (const pod of PODS) startPod(pod);
    // The overlay's certificates and tokens are mounted secrets; secured-pods.test.ts covers them.
    const overlay = JSON.parse(
      readFileSync(path.join(OVERLAY, "cluster.config.json"), "utf8"),
    ) as object;
    const config = path.join(network.dataDirOf("gateway"), "cluster.config.json");
    writeFileSync(config, JSON.stringify({ ...overlay, ...UNSECURED }));
    const settings = {
      TASKMESH_CONFIG: config,
      TASKMESH_REDIS_PASSWORD: PASSWORD,
    };
    network.start("node-0", [process.execPath, cliEntry, "node"], {
      ...{ ...settings, TASKMESH_DATA: network.dataDirOf("node-0"), TASKMESH_NODE_ID: "node-0" },
      ...{ TASKMESH_NODES_HOST: "0.0.0.0", TASKMESH_NODES_ADVERTISE_HOST: "node-0" },
      // One node is enough to test the connection to Redis.
      ...{ TASKMESH_NODES: "1", TASKMESH_NODES_VOTERS: "1" },
      TASKMESH_WORKER_BUILTIN_TYPES: "true",
    });
    network.start("gateway", [process.execPath, cliEntry, "gateway"], settings);
  }, 120_000);
  afterAll(() => network.remove());
  beforeEach((context) => {
    if (skipReason !== "")
      context.skip(`requires root on Linux with network namespaces: ${skipReason}`);
  });

  function startPod(pod: string): void {
    const settings = { HOSTNAME: pod, REDISCLI_AUTH: PASSWORD };
    for (const role of ["server", "sentinel"]) {
      const script = path.join(OVERLAY, "redis", `${role}.sh`);
      network.start(`${pod}.redis`, ["sh", script], settings, `${pod} ${role}`);
    }
  }

  /** Sends a command to a pod's server, or to its sentinel, which needs no password. */
  const redisCli = async (
    pod: string,
    role: "server" | "sentinel",
    ...command: readonly string[]
  ) => {
    const connectionArgs =
      role === "server" ? ["-a", PASSWORD, "--no-auth-warning"] : ["-p", "26379"];
    return (await network.run("redis-cli", ["-h", `${pod}.redis`, ...connectionArgs, ...command]))
      .output;
  };

  /** Shortens the sentinel's polling and gossip intervals, which default to seconds. */
  const speedUpSentinel = (pod: string) =>
    waitFor("the pod's sentinel accepts the settings", async () => {
      const periods = ["info-period", "200", "ping-period", "200", "publish-period", "200"];
      const downAfter = ["taskmesh", "down-after-milliseconds", "1000"];
      const responses = [
        await redisCli(pod, "sentinel", "sentinel", "debug", ...periods),
        await redisCli(pod, "sentinel", "sentinel", "set", ...downAfter),
      ];
      return responses.every((response) => response === "OK\n");
    });

  /**
   * Waits until every sentinel knows all servers. Before that, a sentinel finds no replica to promote and waits
   * before it retries.
   */
  const waitForSentinels = () =>
    waitFor(
      "every sentinel knows all servers",
      async () => {
        const responses = await Promise.all(
          PODS.map((pod) => redisCli(pod, "sentinel", "info", "sentinel")),
        );
        return responses.every((response) => /status=ok,.*slaves=2,sentinels=3/.test(response));
      },
      TIMEOUT_MS,
    );

  /** Task lists are read only from Redis. */
  const waitUntilListed = (id: string) =>
    waitFor(
      "the task is listed as completed",
      async () => {
        const { tasks } = await network.cli<{ tasks: TaskView[] }>("tasks");
        return tasks.some((task) => task.id === id && task.status === "completed");
      },
      TIMEOUT_MS,
    );

  test("fails over when its primary dies, and the mesh follows", async () => {
    await Promise.all(PODS.map(speedUpSentinel));
    const before = await waitFor("a task is accepted", () =>
      network.cli<TaskView>("submit", "process", "1", "--wait"),
    );
    await waitUntilListed(before.id);
    await waitForSentinels();

    await network.kill("redis-0 server");
    await network.kill("redis-0 sentinel");
    const { id } = await network.cli<TaskView>("submit", "process", "2");
    await waitUntilListed(id);

    startPod("redis-0");
    await waitFor("redis-0 has rejoined as a replica", async () =>
      /^slave\nredis-[12]\.redis\n/.test(await redisCli("redis-0", "server", "role")),
    );
    expect(await network.stop("node-0")).toBe(0);
  });
});
