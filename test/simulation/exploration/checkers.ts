// Splits the simulator's invariant checker into per-server state and cluster-wide history, so that a step is
// checked once for the many states in which it occurs.
import type { Membership } from "../../../src/raft/core/index.js";
import { Invariants } from "../raft/invariants.js";
import type { ObservedNode } from "../raft/observed.js";
import { copyOf } from "./copying.js";
import type { Observation, Server } from "./server.js";
import { StoredLog } from "./stored-log.js";

/** A server and the checker's state for it. */
export interface ObservedServer {
  readonly server: Server;
  readonly observed: ObservedNode | undefined;
}

/** The checker's cluster-wide state: all entries, commits, leaders and votes so far. */
export type History = Invariants;

/** `Invariants` with its private fields exposed, as compiled for the explorer. */
interface ExposedInvariants {
  readonly $nodes: Map<string, ObservedNode>;
}

const nodesOf = (invariants: Invariants): Map<string, ObservedNode> =>
  (invariants as unknown as ExposedInvariants).$nodes;

export const emptyHistory = (bootstrap: Membership): History => new Invariants(bootstrap);

/** Checks the observations of server `at` against the cluster. Throws a `Violation`. */
export function check(
  history: History,
  cluster: readonly ObservedServer[],
  at: number,
  observations: readonly Observation[],
): { readonly history: History; readonly observed: ObservedNode | undefined } {
  const invariants = copyOf(history);
  const nodes = nodesOf(invariants);
  for (const { server, observed } of cluster) {
    if (observed !== undefined) nodes.set(server.id, observed);
  }
  const target = cluster[at];
  if (target === undefined) throw new Error(`there is no server ${at}`);
  const { id } = target.server;
  const disk = new StoredLog();
  disk.content = target.observed === undefined ? disk.content : contentOf(target.observed);
  if (target.observed !== undefined) nodes.set(id, { ...copyOf(target.observed), disk });
  for (const observe of observations) observe(invariants, disk);
  const observed = nodes.get(id);
  nodes.clear();
  return { history: invariants, observed };
}

const contentOf = ({ disk }: ObservedNode): StoredLog["content"] => {
  if (!(disk instanceof StoredLog)) throw new Error("expected the explorer's StoredLog");
  return disk.content;
};
