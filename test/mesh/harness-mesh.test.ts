// Tests the harness's faults other than link faults: power loss, a Redis outage and a wiped Redis.
import { describe, expect } from "vitest";
import { meshStories } from "../support/mesh-stories.js";

const story = meshStories({ nodes: 3 });

describe("a leader that is killed", () => {
  story("is replaced, loses its tasks, and restarts as a follower", async (mesh) => {
    const old = await mesh.leader();
    const held = await mesh.submitMany(12, { type: "hold", data: { ms: 700 } });
    const load = mesh.load();

    mesh.kill(old);

    await mesh.leaderAmong([...mesh.nodes.keys()]);
    await mesh.workGoesOn(10);
    for (const { id } of held) expect((await mesh.http.ended(id)).status).toBe("completed");
    await mesh.restart(old);
    await mesh.everyoneFollows();
    await load.stop();
  });
});

describe("a Redis that is down", () => {
  story("is waited for, and returns with all its data", async (mesh) => {
    const load = mesh.load({ type: "hold", data: { ms: 20 } });
    await mesh.workGoesOn(5);

    await mesh.stopRedis();
    await mesh.workGoesOn(20);
    await mesh.startRedis();

    await mesh.workGoesOn(5);
    await load.stop();
  });

  story("and has lost its data is rebuilt from the log", async (mesh) => {
    const load = mesh.load({ type: "hold", data: { ms: 20 } });
    await mesh.workGoesOn(20);

    await mesh.wipeRedis();

    await mesh.workGoesOn(20);
    await load.stop();
  });
});
