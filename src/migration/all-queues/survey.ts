// The checks before an import of all queues.
import type { Config } from "../../platform/config/schema.js";
import { ExitError } from "../../tooling/exit.js";
import { requireOwner } from "../mesh/mesh-settings.js";
import type { QueuePair } from "./batch-mover.js";
import { countBothSides, type Endpoints } from "./endpoints.js";
import type { QueueCounts } from "./report.js";

export async function survey(
  endpoints: Endpoints,
  isFollowing: boolean,
  log: (line: string) => void,
): Promise<QueueCounts[]> {
  const keys = await endpoints.catalog.findQueues();
  if (!isFollowing) endpoints.requireExceptions(keys);
  const problem = endpoints.unknownExceptions(keys);
  if (problem !== undefined) log(`${problem} yet; one that appears will stay in Redis`);
  const pairs: QueuePair[] = [];
  for (const key of keys) if (endpoints.isSelected(key)) pairs.push(await endpoints.open(key));
  if (pairs.length === 0)
    throw new ExitError(
      "found no BullMQ queue in this Redis; check the URL's database number, --prefix and --except",
    );
  for (const { mesh } of pairs) await requireOwner(mesh, endpoints.catalog.address);
  return countBothSides(pairs);
}

/** @param config approximates the mesh's settings, which the nodes do not expose */
export function requireCapacity(queues: readonly QueueCounts[], { retention }: Config): void {
  for (const [state, rule] of [
    ["completed", "completed"],
    ["failed", "dead"],
  ] as const) {
    const count = queues.reduce((sum, { redis }) => sum + redis[state], 0);
    const { maxCount } = retention[rule];
    if (count > maxCount)
      throw new ExitError(
        `Redis has ${count} ${state} jobs, and the mesh would delete all but ${maxCount}; raise retention.${rule}.maxCount for the nodes and this command, or remove old jobs with queue.clean()`,
      );
  }
}
