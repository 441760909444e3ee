// Nodes are sampled at different times, so their raw log positions can contradict Raft. This module
// combines the samples into a state that Raft allows.
import type { FrameNode } from "../../contract/resources/overview.js";

export type LogSample = Pick<FrameNode, "id" | "term" | "log" | "silentForMs">;
type Log = LogSample["log"];

export interface Replication {
  readonly term: number;
  readonly leaderId: string | null;
  readonly voterIds: readonly string[];
  /** The last entry that each follower has acknowledged, from the leader's sample. */
  readonly matchIndexes: ReadonlyMap<string, number>;
}

/**
 * Caps the log positions of newer samples at what the older ones allow. A node that reports to this gateway is
 * never shown ahead of its own sample, so real lag stays visible.
 */
export function alignLogs<Node extends LogSample>(
  samples: readonly Node[],
  replication: Replication,
): { readonly nodes: Node[]; readonly maxCommit: number } {
  const { term, leaderId, voterIds } = replication;
  const estimated = samples.map((node) => ({
    ...node,
    log: estimateLog(node, samples, replication),
  }));
  const leaderLog = estimated.find((node) => node.id === leaderId && node.term === term)?.log;
  // A node in another term may really have a longer log than the leader.
  const capped = estimated.map((node) =>
    leaderLog !== undefined && node.term === term
      ? { ...node, log: capLast(node.log, leaderLog.last) }
      : node,
  );
  // A voter without a sample is not shown, so it contradicts nothing.
  const durableIndexes = voterIds
    .map((id) => capped.find((node) => node.id === id)?.log.durable ?? Number.MAX_SAFE_INTEGER)
    .sort((a, b) => b - a);
  const majorityIndex = durableIndexes[Math.floor(durableIndexes.length / 2)] ?? Infinity;
  const maxCommit = Math.min(majorityIndex, leaderLog?.commit ?? Infinity);
  return {
    nodes: capped.map((node) => ({ ...node, log: capCommit(node.log, maxCommit) })),
    maxCommit,
  };
}

/**
 * Estimates the log of a silent node from the other samples. A node that only this gateway cannot reach still
 * replicates, so its stale sample must not hold back the others.
 */
function estimateLog(
  { id, log, silentForMs }: LogSample,
  samples: readonly LogSample[],
  { leaderId, matchIndexes }: Replication,
): Log {
  if (silentForMs === null) return log;
  const commit = id === leaderId ? Math.max(...samples.map((node) => node.log.commit)) : log.commit;
  const durable = Math.max(log.durable, id === leaderId ? commit : (matchIndexes.get(id) ?? 0));
  return { ...log, last: Math.max(log.last, durable), durable, commit };
}

function capLast(log: Log, max: number): Log {
  return { ...log, last: Math.min(log.last, max), durable: Math.min(log.durable, max) };
}

function capCommit(log: Log, max: number): Log {
  return {
    ...log,
    first: Math.min(log.first, max + 1),
    commit: Math.min(log.commit, max),
    applied: Math.min(log.applied, max),
    snapshot: Math.min(log.snapshot, max),
  };
}
