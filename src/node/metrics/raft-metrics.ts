// Raft metrics of one node: leadership, log indexes and disk usage.
import type { RaftNode, RaftStatus } from "../../raft/index.js";
import type { Metrics } from "../../platform/telemetry/metrics.js";
import type { NodeContext } from "../context/node-context.js";

/** Adds the metrics of Raft and its storage. @param freeBytes free space on the log's disk, if known */
export function addRaftMetrics(
  metrics: Metrics,
  { raft, storage }: NodeContext,
  freeBytes: () => number | undefined,
): void {
  addLeadership(metrics, raft);
  addVoters(metrics, raft);
  addIndexes(metrics, raft);
  metrics.gauge(
    {
      name: "taskmesh_raft_log_bytes",
      help: "Size of the log on disk.",
    },
    () => storage.sizeBytes(storage.firstIndex(), storage.lastIndex() + 1),
  );
  metrics.gauge(
    {
      name: "taskmesh_raft_snapshot_bytes",
      help: "Size of the latest snapshot; 0 if there is none.",
    },
    () => storage.snapshot()?.sizeBytes ?? 0,
  );
  metrics.gauge(
    {
      name: "taskmesh_data_free_bytes",
      help: "Free space on the disk that holds this node's data.",
    },
    freeBytes,
  );
}

function addLeadership(metrics: Metrics, raft: RaftNode): void {
  let changes = 0;
  let lastLeader = raft.softState.leader;
  raft.onSoftState(({ leader }) => {
    if (leader !== undefined && leader !== lastLeader) changes += 1;
    lastLeader = leader;
  });
  metrics.gauge(
    { name: "taskmesh_raft_has_leader", help: "1 if this node knows a leader, otherwise 0." },
    () => Number(raft.softState.leader !== undefined),
  );
  metrics.gauge(
    { name: "taskmesh_raft_is_leader", help: "1 if this node is the leader, otherwise 0." },
    () => Number(raft.softState.role === "leader"),
  );
  metrics.gauge(
    { name: "taskmesh_raft_term", help: "Newest term that this node knows." },
    () => raft.softState.term,
  );
  metrics.total(
    {
      name: "taskmesh_raft_leader_changes_total",
      help: "Leader changes seen by this node, including re-elections.",
    },
    () => changes,
  );
}

function addVoters(metrics: Metrics, raft: RaftNode): void {
  /** Only the leader receives responses from all voters. */
  const ifLeader = (read: (status: RaftStatus) => number) => () => {
    const status = raft.status();
    return status.role === "leader" ? read(status) : undefined;
  };
  metrics.gauge(
    { name: "taskmesh_raft_voters", help: "Number of voters. Leader only." },
    ifLeader(({ membership }) => membership.voters.length),
  );
  metrics.gauge(
    {
      name: "taskmesh_raft_voters_active",
      help: "Recently responsive voters, including the leader. Leader only.",
    },
    ifLeader(({ id, membership, peers }) => {
      const active = new Set(peers.filter(({ recentActive }) => recentActive).map((one) => one.id));
      return membership.voters.filter((voter) => voter.id === id || active.has(voter.id)).length;
    }),
  );
}

function addIndexes(metrics: Metrics, raft: RaftNode): void {
  const indexes: readonly [string, string, (status: RaftStatus) => number][] = [
    ["last", "Newest entry of this node's log.", ({ lastIndex }) => lastIndex],
    ["durable", "Newest entry that is on this node's disk.", (status) => status.persistedIndex],
    ["commit", "Newest entry that this node knows to be committed.", ({ commit }) => commit],
    ["applied", "Newest entry that this node has applied.", ({ applied }) => applied],
    ["snapshot", "Newest entry that this node's snapshot holds.", () => raft.snapshotIndex],
  ];
  for (const [name, help, read] of indexes) {
    metrics.gauge({ name: `taskmesh_raft_${name}_index`, help }, () => read(raft.status()));
  }
}
