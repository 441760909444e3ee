// The wiring of a node's Raft: its disk, its links, and the timing and bounds of the configuration.
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { nodeId, RaftNode } from "../../raft/index.js";
import type { PeerLinks } from "../transport/peer-links.js";
import { endProcess } from "./errors.js";
import type { OwnAccount } from "./own-account.js";
import type { NodeParts } from "./node-parts.js";

export function createRaft(
  parts: NodeParts,
  machine: QueueMachine,
  links: PeerLinks,
  onHappenings: OwnAccount["raftDid"],
): RaftNode {
  const { config, id, storage, logger, spans } = parts;
  const { raft } = config;
  return new RaftNode({
    id: nodeId(id),
    log: storage,
    transport: links,
    stateMachine: machine,
    tickMs: raft.tickMs,
    electionTicks: raft.electionTicks,
    heartbeatTicks: raft.heartbeatTicks,
    maxEntriesBytes: raft.maxAppendBytes,
    maxInflightMessages: raft.maxInflightAppends,
    maxUncommittedBytes: raft.maxUncommittedBytes,
    random: Math.random,
    onHappenings,
    snapshots: {
      everyEntries: raft.snapshotEveryEntries,
      everyBytes: raft.snapshotEveryBytes,
      keepEntries: raft.keepEntries,
    },
    ...(spans && { onPersisted: (index) => spans.persisted(index) }),
    onSnapshotFailed: (error) => logger.warn({ err: error }, "snapshot failed; will retry"),
    onFatal: endProcess,
  });
}
