// Gives a node tasks that are still running when a test injects its fault.
import type { TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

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
  return await waitFor(`${node} has started a task`, async () => {
    const tasks = await mesh.submitMany(9, { type, data: { ms: 0, slowNode: node, slowMs } });
    // Others may be queued behind the slow ones, which would finish during a wait for them all.
    const ids = await waitFor("the tasks have started", () => {
      const starts = tasks.flatMap(({ id }) => mesh.journal.of(id, "started").slice(0, 1));
      const slow = starts.filter((start) => start.node === node).map(({ id }) => id);
      return (slow.length > 0 || starts.length === tasks.length) && slow;
    });
    return ids.length > 0 && ids;
  });
}
