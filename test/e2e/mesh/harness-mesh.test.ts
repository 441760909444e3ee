// Tests the harness's faults other than link faults: power loss, a Redis outage and a wiped Redis.
import { describe, expect } from "vitest";
import { meshTests } from "../../support/mesh-tests.js";

const meshTest = meshTests({ nodes: 3 });

describe("a leader that is killed", () => {
  meshTest("is replaced, loses its tasks, and restarts as a follower", async (mesh) => {
    const oldLeader = await mesh.leader();
    const longTasks = await mesh.submitMany(12, { type: "hold", data: { ms: 700 } });
    const load = mesh.load();

    mesh.kill(oldLeader);

    await mesh.leaderAmong([...mesh.nodes.keys()]);
    await mesh.waitForAcknowledgements(10);
    for (const { id } of longTasks)
      expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
    await mesh.restart(oldLeader);
    await mesh.waitForCommonLeader();
    await load.stop();
  });
});

describe("a Redis that is down", () => {
  meshTest("loses no task if it returns with all its data", async (mesh) => {
    const load = mesh.load({ type: "hold", data: { ms: 20 } });
    await mesh.waitForAcknowledgements(5);

    await mesh.stopRedis();
    await mesh.waitForAcknowledgements(20);
    await mesh.startRedis();

    await mesh.waitForAcknowledgements(5);
    await load.stop();
  });

  meshTest("and has lost its data is rebuilt from the log", async (mesh) => {
    const load = mesh.load({ type: "hold", data: { ms: 20 } });
    await mesh.waitForAcknowledgements(20);

    await mesh.wipeRedis();

    await mesh.waitForAcknowledgements(20);
    await load.stop();
  });
});
