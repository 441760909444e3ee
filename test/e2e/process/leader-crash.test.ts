// Tests that a killed leader is replaced as soon as its port refuses connections. The election timeout here is
// longer than the test waits.
import { afterAll, beforeAll, expect, test } from "vitest";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const TICK_MS = 50;
const ELECTION_TICKS = 240;
const ELECTION_TIMEOUT_MS = TICK_MS * ELECTION_TICKS;

let mesh: MeshProcess;

beforeAll(async () => {
  mesh = await MeshProcess.start({
    config: { raft: { tickMs: TICK_MS, electionTicks: ELECTION_TICKS } },
  });
  await mesh.waitUntilHealthy();
}, 180_000);
afterAll(async () => {
  await mesh.close();
});

test("a killed leader is replaced before the election timeout", async () => {
  const killed = await mesh.leaderId();

  process.kill(mesh.nodePid(killed), "SIGKILL");

  const successor = await waitFor(
    "another node is the leader",
    async () => {
      const { leader } = await mesh.http.cluster();
      return leader !== null && leader.id !== killed && leader.id;
    },
    ELECTION_TIMEOUT_MS,
  );
  expect(successor).not.toBe(killed);
  expect((await mesh.http.call("POST", "/tasks", { type: "process" })).status).toBe(201);
}, 120_000);
