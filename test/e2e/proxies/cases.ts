// Test cases that a worker and a client of either SDK must pass behind a proxy. The nodes' own addresses are
// firewalled throughout, so nothing can bypass the proxy.
import { setTimeout as sleep } from "node:timers/promises";
import {
  afterAll,
  beforeAll,
  describe,
  expect,
  onTestFinished,
  test,
  type TestContext,
} from "vitest";
import { inquire } from "../../../src/node/api/workers/presence-service.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { PROCESS_EXITED } from "../../../src/queue/task/attempt-ending.js";
import { ClientPool } from "../../../src/rpc/transport/client-pool.js";
import { Driver } from "../conformance/driver.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { type BalancerLimits, TcpBalancer } from "../../support/tcp-balancer.js";
import { waitFor } from "../../support/wait-for.js";
import { WorkerLink } from "../../support/worker-link.js";
import {
  documentedConfig,
  isInstalled,
  nginxConfig,
  type ProxyProgram,
  RealProxy,
} from "./real-proxy.js";

const MIB = 1_048_576;
const HOUR_MS = 3_600_000;

interface Work {
  readonly runMs?: number;
  readonly stepBytes?: number;
  readonly resultBytes?: number;
}

let mesh: MeshProcess;
let command: readonly string[];
let applicationCount = 0;
const nodeClients = new ClientPool();

class Application extends Driver {
  static async startBehind({ address }: { readonly address: string }): Promise<Application> {
    const firewall = await WorkerLink.start();
    firewall.allowedAddress = address;
    const type = `type${(applicationCount += 1)}`;
    const application = new Application(command, address, type, firewall.environment);
    onTestFinished(() => {
      application.close();
      firewall.close();
    });
    await waitFor("the worker is attached", async () => {
      const workers = await mesh.http.expectOk("GET", "/workers");
      return JSON.stringify(workers).includes(`"${type}"`);
    });
    return application;
  }

  start(work: Work, count = 1, dataBytes = 0): Promise<string[]> {
    return this.call("submit", work, count, dataBytes);
  }

  /**
   * Submits tasks and checks their results. They have one attempt each, so this fails if any is interrupted.
   */
  async expectCompletion(work: Work, count = 1, dataBytes = 0): Promise<void> {
    const ids = await this.start(work, count, dataBytes);
    expect(new Set(ids).size).toBe(count);
    for (const id of ids) expect(await this.call("result", id)).toBe(work.resultBytes ?? 0);
  }

  async startLongTask(): Promise<string> {
    const [id = ""] = await this.start({ runMs: HOUR_MS });
    await this.waitForWitness(id);
    return id;
  }

  /** Returns once the task is running and the witnesses would detect a crash of its worker. */
  async waitForWitness(id: string): Promise<void> {
    await waitFor("a witness sees the worker", async () => {
      const { workerId } = await mesh.http.task(id);
      return workerId !== null && (await isWitnessed(workerId));
    });
    // A witness counts a closed connection as a crash only after the second ping, which follows the first
    // response.
    await this.expectCompletion({ runMs: 300 });
  }

  async expectUninterrupted(id: string): Promise<void> {
    await this.expectCompletion({});
    expect(await this.call("aborts")).toEqual([]);
    expect(await mesh.http.task(id)).toMatchObject({ status: "running", history: [] });
  }
}

async function isWitnessed(workerId: string): Promise<boolean> {
  const results = await Promise.all(
    mesh.ports
      .slice(1)
      .map((port) => inquire(nodeClients.clientsFor(`127.0.0.1:${port}`), [workerId], 5_000)),
  );
  return results.some((one) => one.kind === "answered" && one.testimonies.get(workerId)?.present);
}

async function startProxy(context: TestContext, program: ProxyProgram, configuration: string) {
  if (!isInstalled(program)) context.skip(`${program} is not installed`);
  const started = await RealProxy.start(program, configuration, mesh.ports.slice(1));
  onTestFinished(() => started.stop());
  return started;
}

async function startBalancer(limits?: BalancerLimits): Promise<TcpBalancer> {
  const started = await TcpBalancer.start(mesh.ports.slice(1), limits);
  onTestFinished(() => started.stop());
  return started;
}

/**
 * Waits until crash detection, and not lease expiry, has ended the first attempt. Returns the time at which it
 * ended.
 */
async function waitForRelease(id: string): Promise<number> {
  const attempt = await waitFor(
    "the task is released",
    async () => (await mesh.http.task(id)).history[0],
    60_000,
  );
  expect(attempt).toMatchObject({ outcome: "lost", error: PROCESS_EXITED });
  return Date.parse(attempt.finishedAt ?? "");
}

/** @param application the command that starts an application such as application.mjs */
export function proxyCases(application: readonly string[]): void {
  command = application;
  beforeAll(async () => {
    mesh = await MeshProcess.start();
    await waitFor("the mesh has reached its latest version", () =>
      mesh.http.supportsVersion(SUPPORTED_VERSION),
    );
  }, 180_000);
  afterAll(() => {
    nodeClients.close();
    return mesh.close();
  });

  describe("nginx on its defaults", () => {
    test("carries data, steps and results that total several times its body limit", async (context) => {
      const nginx = await startProxy(context, "nginx", nginxConfig());
      const app = await Application.startBehind(nginx);

      await app.expectCompletion({ stepBytes: 200_000, resultBytes: 200_000 }, 10, 200_000);
      await app.expectCompletion({ resultBytes: 900_000 }, 4);

      expect(nginx.log).toContain("client intended to send too large");
    });

    test.for(["resultBytes", "stepBytes"])(
      "fails the attempt if %s can never fit the body limit",
      async (field, context) => {
        const app = await Application.startBehind(
          await startProxy(context, "nginx", nginxConfig()),
        );
        const [id] = await app.start({ [field]: MIB - 10 });

        await expect(app.call("result", id)).rejects.toThrow("client_max_body_size");
        await app.expectCompletion({ resultBytes: 200_000 });
      },
    );

    test("rejects a submission that can never fit the body limit", async (context) => {
      const app = await Application.startBehind(await startProxy(context, "nginx", nginxConfig()));

      await expect(app.start({}, 1, MIB - 20)).rejects.toMatchObject({
        code: "body_too_large",
        message: expect.stringContaining("client_max_body_size") as unknown,
      });
    });
  });

  test("tasks complete behind nginx with a small body limit, a short idle timeout and frequent GOAWAY", async (context) => {
    const limits = `client_max_body_size 128k; grpc_read_timeout 2s; client_body_timeout 2s;
      keepalive_time 1s; keepalive_requests 5;`;
    const app = await Application.startBehind(
      await startProxy(context, "nginx", nginxConfig(limits)),
    );

    await app.expectCompletion({ stepBytes: 30_000, resultBytes: 30_000 }, 40, 30_000);
    await app.expectCompletion({ runMs: 5_000 });
  });

  test("tasks complete behind nginx if a burst of small results exceeds its body limit", async (context) => {
    const app = await Application.startBehind(
      await startProxy(context, "nginx", nginxConfig("client_max_body_size 8k;")),
    );

    await app.expectCompletion({ runMs: 200, resultBytes: 1_900 }, 30);
  });

  test("submissions succeed although a node behind nginx is frozen", async (context) => {
    // With their own round-robin upstream, submissions reach the frozen node, but never twice in a row.
    const configuration = `upstream submissions { server node1:50051; server node2:50051; server node3:50051; }
      ${nginxConfig("location /mesh.v1.TaskService/StreamSubmissions { grpc_pass grpc://submissions; }")}`;
    const app = await Application.startBehind(await startProxy(context, "nginx", configuration));
    await app.expectCompletion({});
    const pid = mesh.nodePid(await mesh.followerId());
    onTestFinished(() => mesh.waitUntilHealthy());
    onTestFinished(() => void process.kill(pid, "SIGCONT"));

    process.kill(pid, "SIGSTOP");

    // An idle stream is closed after half a second, and the next one goes to another node.
    for (let round = 0; round < 4; round += 1) {
      expect(await app.start({}, 1, 10)).toHaveLength(1);
      await sleep(600);
    }
  });

  test("tasks complete behind a balancer that limits the size and age of connections", async () => {
    const balancer = await startBalancer({ maxBytes: 1_500_000, maxAgeMs: 1_500 });
    const app = await Application.startBehind(balancer);

    await app.expectCompletion({ runMs: 2_000, resultBytes: 200_000 }, 10, 200_000);

    expect(balancer.counts.limited).toBeGreaterThan(0);
  });

  test.for(["nginx", "haproxy"] as const)(
    "%s with the documented configuration carries the largest task, and can be down for 3 s",
    async (program, context) => {
      const frontProxy = await startProxy(context, program, documentedConfig(program));
      const app = await Application.startBehind(frontProxy);
      await app.expectCompletion({ stepBytes: MIB - 10, resultBytes: MIB - 10 }, 1, MIB - 100);
      const id = await app.startLongTask();

      await frontProxy.restart(3_000);
      await app.expectUninterrupted(id);

      // The presence stream can reconnect later than the work stream.
      await app.waitForWitness(id);
      app.close();
      await waitForRelease(id);
    },
  );

  describe("a TCP balancer", () => {
    test("can restart and lose a backend without interrupting a task", async () => {
      const frontProxy = await startBalancer();
      const app = await Application.startBehind(frontProxy);
      const id = await app.startLongTask();

      for (const downMs of [50, 3_000]) {
        await frontProxy.restart(downMs);
        await app.expectUninterrupted(id);
      }
      // A frozen supervisor does not restart the node.
      process.kill(mesh.pid, "SIGSTOP");
      onTestFinished(() => mesh.waitUntilHealthy());
      onTestFinished(() => void process.kill(mesh.pid, "SIGCONT"));
      process.kill(mesh.nodePid(await mesh.followerId()), "SIGKILL");
      for (let restarts = 0; restarts < 3; restarts += 1) {
        await frontProxy.restart(50);
        await app.expectUninterrupted(id);
      }
    });

    test("that stays down makes the worker abort before its task is released", async () => {
      const frontProxy = await startBalancer();
      const app = await Application.startBehind(frontProxy);
      const id = await app.startLongTask();

      frontProxy.stop();

      const releasedMs = await waitForRelease(id);
      const [abortedMs] = await app.call<number[]>("aborts");
      expect(abortedMs).toBeLessThan(releasedMs);
    });
  });

  test("a link of 2 Mbit/s carries 900 KB in each direction", async () => {
    const link = await startBalancer({ bitsPerSecond: 2_000_000 });
    const app = await Application.startBehind(link);
    await app.expectCompletion({ stepBytes: 1 });
    const connections = link.counts.accepted;

    await app.expectCompletion({ stepBytes: 900_000, resultBytes: 900_000 }, 1, 900_000);

    expect(link.counts.accepted).toBe(connections);
  });
}
