// Gives a node tasks that are still running when a test injects its fault.
import type { TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

/**
 * Submits tasks that take `slowMs` on `node` and no time elsewhere, until `node` has started some. Returns
 * their IDs.
 */
export async function occupy(
  mesh: TestMesh,
  node: string,
  type: "hold" | "stubborn",
  slowMs: number,
): Promise<string[]> {
  const ids: string[] = [];
  await waitFor(`${node} has started a task`, async () => {
    const data = { ms: 0, slowNode: node, slowMs };
    for (const { id } of await mesh.submitMany(9, { type, data })) {
      const start = await waitFor("the task has started", () => mesh.journal.of(id, "started")[0]);
      if (start.node === node) ids.push(id);
    }
    return ids.length > 0;
  });
  return ids;
}
