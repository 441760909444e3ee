// The public API of the Raft module: the node, its dependencies and the protocol types.
export { LogWentBack } from "./core/errors.js";
export type * from "./core/raft-event.js";
export type * from "./core/message.js";
export type { MemberChange, RaftStatus } from "./core/results.js";
export type { Role, SoftState } from "./core/ready.js";
export * from "./core/types.js";
export {
  decodeMembership,
  emptyMembership,
  MAX_LEADERSHIP_PRIORITY,
  validateMessage,
  memberOf,
} from "./core/index.js";
export type { DurableLog } from "./storage/durable-log.js";
export * from "./errors.js";
export {
  bootstrapFromSnapshot,
  type BootstrapSnapshot,
  isRecoveryIncomplete,
  forceNewCluster,
  type PersistedStateSummary,
  summarizeStorage,
} from "./force-new-cluster.js";
export { RaftNode } from "./node.js";
export type { RaftNodeOptions, RaftTransport } from "./node-options.js";
export type { Proposal } from "./pending-requests.js";
export { SnapshotContent } from "./applier.js";
export type { StateMachine, StateSnapshot } from "./state-machine.js";
export {
  DataFolderLocked,
  DataFolderLost,
  type FileSystem,
  peekIdentity,
  LogCorrupt,
  nodeFileSystem,
  openRaftStorage,
  RaftStorage,
  timeSync,
  type RaftStorageOptions,
  StateLost,
  StorageClosed,
  StorageFailure,
  type StorageIdentity,
} from "./storage/index.js";
