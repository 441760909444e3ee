// Grows a mesh from one machine to three while applications run, and then loses the first while another is busy. Each
// test continues with the mesh that the previous one left.
import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "vitest";
import { waitFor } from "../../../support/wait-for.js";
import { serverTests } from "./server-tests.js";
import type { Health } from "./servers.js";

/** Long enough for every timeout that could react to the slowness. */
const BUSY_MS = 12_000;

const { servers, startApplications, expectNothingLost, expectFullService } = serverTests();

test("one machine serves the applications", async () => {
  await servers.init(["n1"]);
  servers.provision("n1");
  servers.start("n1");
  await servers.waitUntilReady();
  startApplications();
  await expectFullService();
});

test("two more have joined when the mesh is ready", async () => {
  await servers.init(["n1", "n2", "n3"]);
  await expect(servers.asAdmin("status", "--wait-ready", "--timeout", "3s")).rejects.toThrow(
    /not ready/,
  );
  const ready = servers.waitUntilReady();
  for (const host of ["n2", "n3"]) {
    servers.provision(host);
    servers.start(host);
  }
  await ready;
  const cluster = await servers.get<{ members: { id: string }[] }>("n1", "/cluster");
  expect(cluster.members.map(({ id }) => id).sort()).toEqual(servers.hosts);
  await servers.waitUntilTolerant();
  await expectFullService();
});

test("a busy node is not flooded with connections, or blamed for packet loss", async () => {
  servers.slowDownNode("n2");
  const endMs = performance.now() + BUSY_MS;
  while (performance.now() < endMs) {
    expect(await servers.unacceptedConnectionsOf("n2")).toBeLessThan(12);
    expect(JSON.stringify(await servers.get("n1", "/health"))).not.toContain("packets");
    await sleep(500);
  }
});

test("health names the busy node, and allows no loss", async () => {
  const health = await waitFor("health names n2", async () => {
    const response = await servers.get<Health>("n1", "/health");
    return JSON.stringify(response).includes("node n2: it is short of CPU time") && response;
  });
  expect(health.faultTolerance.survivesMachineLoss).toBe("no");
});

test("the new machines elect a leader without the first, although one is busy", async () => {
  await servers.kill("n1");
  await waitFor("a new machine leads", async () =>
    ["n2", "n3"].includes((await servers.get<Health>("n3", "/health")).leader?.id ?? ""),
  );
});

test("applications that were given only the first machine continue", async () => {
  servers.restoreNodeSpeed("n2");
  await expectNothingLost();
});
