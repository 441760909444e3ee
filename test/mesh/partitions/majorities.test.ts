// Tests five nodes partitioned into a majority and a minority.
import { describe, expect } from "vitest";
import { meshTests } from "../../support/mesh-tests.js";
import { waitFor } from "../../support/wait-for.js";

const meshTest = meshTests({ nodes: 5, membership: { voters: 5 } });

describe("a leader in the minority", () => {
  meshTest("is replaced by a node of the majority, which takes over its tasks", async (mesh) => {
    const oldLeader = await mesh.leader();
    const [companion = "", ...majority] = await mesh.followers();
    const minority = [oldLeader, companion];
    const longTasks = await mesh.submitMany(20, { type: "hold", data: { ms: 1_000 } });
    await waitFor("both sides are running tasks", () => {
      const nodes = new Set(mesh.journal.lines().map(({ node }) => node));
      return minority.some((id) => nodes.has(id)) && majority.some((id) => nodes.has(id));
    });
    const load = mesh.load();

    mesh.faults.partition(minority, majority);

    await mesh.leaderAmong(majority);
    await mesh.waitForAcknowledgements(10);
    await waitFor("the old leader has stepped down", () => !mesh.claimsToLead(oldLeader));

    mesh.faults.heal();
    await mesh.waitForCommonLeader();
    await load.stop();
    for (const { id } of longTasks)
      expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
  });
});
