// Operational errors that users of a Raft node must handle. Bugs raise InvariantViolation instead, which stops
// the node.
import type { LogIndex, NodeId } from "./core/index.js";

/** Leadership was lost before the commit was known: the proposal may or may not be committed. */
export class ProposalLost extends Error {
  override readonly name = "ProposalLost";
}

/** The call was rejected and had no effect. */
export class ProposalRefused extends Error {
  override readonly name = "ProposalRefused";

  constructor(
    readonly reason: string,
    readonly leader: NodeId | undefined,
  ) {
    super(`refused: ${reason}`);
  }
}

/** No leader confirmed the read with a quorum in time. It is safe to retry. */
export class NoLeader extends Error {
  override readonly name = "NoLeader";
}

/** No other server took over in time. The old leader continues. */
export class TransferFailed extends Error {
  override readonly name = "TransferFailed";
}

/** The node was stopped by its owner or by a disk failure. */
export class NodeStopped extends Error {
  override readonly name = "NodeStopped";

  constructor() {
    super("the node has stopped");
  }
}

/** Thrown while reading a snapshot if a newer one has replaced it. */
export class SnapshotReplaced extends Error {
  override readonly name = "SnapshotReplaced";

  constructor(readonly index: LogIndex) {
    super(`a newer snapshot replaced the one at ${index}`);
  }
}
