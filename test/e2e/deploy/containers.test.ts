// Runs the services of compose.yaml in separate network namespaces, to test a multi-machine mesh under network
// partitions.
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { buildCli } from "../../support/built-cli.js";
import type { TaskView, WorkerView } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import { composeServices, SERVICES, startService } from "./compose-services.js";
import { Network } from "./network.js";

const TIMEOUT_MS = 60_000;
const services = composeServices("compose.yaml");

describe("the services of compose.yaml", { timeout: 2 * TIMEOUT_MS }, () => {
  const network = new Network(SERVICES);
  let skipReason: string;
  beforeAll(async () => {
    buildCli();
    skipReason = await network.prepare();
    if (skipReason === "") for (const name of SERVICES) start(name);
  }, 120_000);
  afterAll(() => network.remove());
  beforeEach((context) => {
    if (skipReason !== "")
      context.skip(`requires root on Linux with network namespaces: ${skipReason}`);
  });

  const start = (name: string): void => startService(network, name, services.get(name));
  const waitForActiveNodes = () =>
    waitFor(
      "all nodes are active",
      async () => {
        const { workers } = await network.cli<{ workers: WorkerView[] }>("workers");
        const active = workers.filter(({ state }) => state === "active");
        return active.length === 3 && active;
      },
      TIMEOUT_MS,
    );
  const runTask = () =>
    waitFor("a task completes", async () => {
      const task = await network.cli<TaskView>("submit", "process", "hi", "--wait");
      return task.status === "completed";
    });

  test("form a mesh whose nodes are reachable by name", async () => {
    const workers = await waitForActiveNodes();

    expect(workers.map(({ address }) => address).sort()).toEqual([
      ...["n1:50051", "n2:50051", "n3:50051"],
    ]);
    await runTask();
  });

  test("continue when the leader is partitioned, and let it rejoin", async () => {
    const leader = (await waitForActiveNodes()).find(({ role }) => role === "leader")?.id ?? "";

    await network.disconnect(leader);
    await runTask();
    await network.reconnect(leader);

    const rejoined = await waitForActiveNodes();
    expect(rejoined.find(({ role }) => role === "leader")?.id).not.toBe(leader);
  });

  test("find a node that restarts with the same name at a new address", async () => {
    expect(await network.stop("n2")).toBe(0);
    await network.move("n2", "10.9.0.77");
    start("n2");

    await waitForActiveNodes();
    await runTask();
  });
});
