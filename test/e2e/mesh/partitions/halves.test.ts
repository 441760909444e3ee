// Splits four nodes evenly, so that neither half is a majority.
import { describe, expect } from "vitest";
import { meshTests } from "../../../support/mesh-tests.js";
import { waitFor } from "../../../support/wait-for.js";

const meshTest = meshTests({ nodes: 4, membership: { voters: 5 } });

describe("two halves of four nodes", () => {
  meshTest("acknowledge nothing, and continue together once they reconnect", async (mesh) => {
    const load = mesh.load();
    await mesh.waitForAcknowledgements(5);

    mesh.faults.partition(["n1", "n2"], ["n3", "n4"]);
    await waitFor("no node claims to be the leader", () =>
      [...mesh.nodes.keys()].every((id) => !mesh.claimsToLead(id)),
    );
    const countBefore = mesh.history.submissions.length;
    await waitFor("every client has received a response", () => {
      return mesh.history.submissions.length >= countBefore + 6;
    });
    // Requests that were in flight may have committed before the split. No later one may be acknowledged.
    const outcomes = mesh.history.submissions.slice(countBefore + 3).map(({ kind }) => kind);
    expect(outcomes).not.toContain("acknowledged");

    mesh.faults.heal();
    await mesh.waitForAcknowledgements(10);
    await load.stop();
  });
});
