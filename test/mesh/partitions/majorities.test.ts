// Tests five nodes partitioned into a majority and a minority.
import { describe, expect } from "vitest";
import { meshStories } from "../../support/mesh-stories.js";
import { waitFor } from "../../support/wait-for.js";

const story = meshStories({ nodes: 5, membership: { voters: 5 } });

describe("a leader in the minority", () => {
  story("is replaced by a node of the majority, which takes over its tasks", async (mesh) => {
    const old = await mesh.leader();
    const [companion = "", ...majority] = await mesh.followers();
    const minority = [old, companion];
    const held = await mesh.submitMany(20, { type: "hold", data: { ms: 1_000 } });
    await waitFor("both sides are running tasks", () => {
      const nodes = new Set(mesh.journal.lines().map(({ node }) => node));
      return minority.some((id) => nodes.has(id)) && majority.some((id) => nodes.has(id));
    });
    const load = mesh.load();

    mesh.faults.partition(minority, majority);

    await mesh.leaderAmong(majority);
    await mesh.workGoesOn(10);
    await waitFor("the old leader has stepped down", () => !mesh.claimsToLead(old));

    mesh.faults.heal();
    await mesh.everyoneFollows();
    await load.stop();
    for (const { id } of held) expect((await mesh.http.ended(id)).status).toBe("completed");
  });
});
