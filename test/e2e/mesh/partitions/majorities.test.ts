// Tests five nodes partitioned into a majority and a minority.
import { describe, expect } from "vitest";
import { meshTests } from "../../../support/mesh-tests.js";
import { waitFor } from "../../../support/wait-for.js";
import { occupy } from "./busy-node.js";

const meshTest = meshTests({ nodes: 5, membership: { voters: 5 } });

describe("a leader in the minority", () => {
  meshTest("is replaced by a node of the majority, which takes over its tasks", async (mesh) => {
    const oldLeader = await mesh.leader();
    const [companion = "", ...majority] = await mesh.followers();
    const minority = [oldLeader, companion];
    const taskIds = [];
    for (const id of minority) taskIds.push(...(await occupy(mesh, id, "hold", 20_000)));
    const load = mesh.load();

    mesh.faults.partition(minority, majority);

    await mesh.leaderAmong(majority);
    await mesh.waitForAcknowledgements(10);
    await waitFor("the old leader has stepped down", () => !mesh.claimsToLead(oldLeader));
    for (const id of taskIds) {
      const { status, workerId } = await mesh.http.waitUntilFinished(id);
      expect(status).toBe("completed");
      expect(majority).toContain(workerId);
    }

    mesh.faults.heal();
    await mesh.waitForCommonLeader();
    await load.stop();
  });
});
