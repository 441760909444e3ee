// `raft` settings that make a test take snapshots and compact its log early.

/** Takes a snapshot about once a second under load. */
export const COMPACTING = {
  snapshotEveryEntries: 100,
  snapshotEveryBytes: 65_536,
  keepEntries: 20,
  segmentBytes: 65_536,
};
