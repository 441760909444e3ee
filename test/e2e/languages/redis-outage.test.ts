// Takes Redis away from applications with default settings, for longer than any of their default timeouts.
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, onTestFinished, test } from "vitest";
import { killQuietly } from "../../../src/tooling/processes.js";
import { cli } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { RedisServer, SLOW_LOADING } from "../../support/redis-server.js";
import { waitFor } from "../../support/wait-for.js";
import { PythonPackage } from "./python-package.js";

const OUTAGE_MS = Number(process.env["OUTAGE_MS"] ?? 35_000);
const OUTPUT_TIMEOUT_MS = 120_000;
const FOLDER = path.join(import.meta.dirname, "outage");
const python = new PythonPackage();

/** @param outage lasts for the length of the fault */
type Fault = (redis: RedisServer, outage: (share?: number) => Promise<void>) => Promise<void>;

const FAULTS: Record<string, Fault> = {
  "refuses connections": async (redis, outage) => {
    await redis.kill();
    await outage();
    await redis.restart();
  },
  "is frozen": async (redis, outage) => {
    redis.freeze();
    await outage();
    redis.thaw();
  },
  "is read-only and then loads its data": async (redis, outage) => {
    await redis.withClient((client) => client.replicaof("127.0.0.1", 1));
    await outage(0.8);
    await redis.compact();
    await redis.restart(SLOW_LOADING);
  },
  "fails over to a replica that lacks recent writes": async (redis, outage) => {
    await redis.set("appendonly", "no");
    await outage(0.1);
    await redis.kill();
    await outage(0.9);
    await redis.restart();
  },
};

/**
 * A node treats these like the failover, in which Redis is unreachable too. That case has followers, and so does the
 * read-only one, in which they depend on the leader's report.
 */
const ON_ONE_NODE = ["refuses connections", "is frozen"];

for (const [name, fault] of Object.entries(FAULTS))
  test(`no call fails while Redis ${name}`, { timeout: 300_000 }, async (context) => {
    python.skipIfMissing(context);
    const redis = await RedisServer.start({ appendOnly: true });
    onTestFinished(() => redis.stop());
    const mesh = await MeshProcess.start({
      nodes: ON_ONE_NODE.includes(name) ? 1 : 3,
      config: { redis: { url: redis.url, failoverWaitMs: 60_000 } },
    });
    onTestFinished(() => mesh.close(), 60_000);
    const nodes = mesh.ports.slice(1).map((port) => `127.0.0.1:${port}`);
    const env = { TASKMESH_NODES: nodes.join(), GATEWAY_URL: mesh.http.url };
    const applications = await Promise.all([
      launch(process.execPath, ["application.mjs"], env),
      launch(python.interpreter, ["-B", "application.py"], env),
    ]);

    const commands: ReturnType<typeof cli>[] = [];
    await fault(redis, async (share = 1) => {
      const url = ["--url", mesh.http.url];
      commands.push(cli(["submit", "process", "--idempotency-key", randomUUID(), ...url]));
      for (const node of nodes) {
        const request = JSON.stringify({ type: "process", idempotencyKey: randomUUID() });
        // Like grpcurl, it sends one request to one node.
        commands.push(
          cli([
            "call",
            "mesh.v1.TaskService/SubmitTask",
            request,
            "--node",
            node,
            "--timeout",
            "5m",
          ]),
        );
      }
      await sleep(share * OUTAGE_MS);
    });

    const reports = await Promise.all(applications.map((finish) => finish()));
    const failures = reports.map((report) => report.failures);
    expect(failures, JSON.stringify(failures)).toEqual([{}, {}]);
    for (const { rounds } of reports) expect(rounds).toBeGreaterThan(1);
    for (const { code, stderr } of await Promise.all(commands)) expect(code, stderr).toBe(0);
  });

interface Report {
  readonly rounds: number;
  readonly failures: Record<string, string[]>;
}

/** Resolves once the application makes calls, with a function that stops them. */
async function launch(
  command: string,
  args: readonly string[],
  env: NodeJS.ProcessEnv,
): Promise<() => Promise<Report>> {
  const child = spawn(command, args, { cwd: FOLDER, env: { ...process.env, ...env } });
  const { pid } = child;
  if (pid === undefined) throw new Error(`${command} did not start`);
  onTestFinished(() => killQuietly(pid, "SIGKILL"));
  let output = "";
  for (const stream of [child.stdout, child.stderr])
    stream.on("data", (chunk: Buffer) => (output += chunk.toString()));
  const waitForLine = (pattern: RegExp): Promise<string> =>
    waitFor(
      `${command} prints ${String(pattern)}`,
      () => {
        const [line] = pattern.exec(output) ?? [];
        if (line === undefined) throw new Error(output);
        return line;
      },
      OUTPUT_TIMEOUT_MS,
    );
  await waitForLine(/^ready$/m);
  return async () => {
    child.stdin.write("\n");
    return JSON.parse(await waitForLine(/^\{"rounds".*\}$/m)) as Report;
  };
}
