// The public API of Raft storage: opening a data directory, and its errors.
export {
  DataFolderLocked,
  DataFolderLost,
  LogCorrupt,
  StateLost,
  StorageClosed,
  StorageFailure,
} from "./errors.js";
export type { FileSystem, OpenFile, OpenMode } from "./file-system.js";
export { nodeFileSystem } from "./file-system.js";
export { peekIdentity, type StorageIdentity } from "./identity.js";
export { openRaftStorage, type RaftStorageOptions, timeSync } from "./open-storage.js";
export { RaftStorage } from "./storage.js";
