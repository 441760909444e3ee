// Tests the Raft log: the persisted index across truncations, delivery of committed entries, and release of
// memory.
import { beforeEach, describe, expect, it } from "vitest";
import { InvariantViolation, logIndex, term } from "../../../../src/raft/core/index.js";
import { RaftLog } from "../../../../src/raft/core/raft-log.js";
import { ScenarioDisk } from "../../../support/raft-scenario-disk.js";
import type { Entry, LogIndex } from "../../../../src/raft/core/index.js";

const index = logIndex;
const NO_LIMIT = 1_000_000;

function entries(entryTerm: number, from: number, to: number): Entry[] {
  return Array.from({ length: to - from + 1 }, (_, position) => ({
    index: index(from + position),
    term: term(entryTerm),
    kind: "command",
    data: new Uint8Array(8),
  }));
}

describe("the log", () => {
  let disk: ScenarioDisk;
  let log: RaftLog;

  beforeEach(() => {
    disk = new ScenarioDisk();
    log = new RaftLog(disk, index(0), index(0));
  });

  function write(sequence: number): readonly Entry[] {
    const unwritten = log.takeUnwritten(sequence);
    disk.write({
      sequence,
      hardState: undefined,
      entries: unwritten,
      snapshotChunk: undefined,
      messagesAfter: [],
    });
    return unwritten;
  }

  it("advances the persisted index when a write completes", () => {
    log.append(entries(1, 1, 3));
    write(1);
    log.append(entries(1, 4, 4));
    expect(log.persisted).toBe(0);
    log.markPersisted(1);
    expect(log.persisted).toBe(3);
  });

  it("does not count a stale write for the entries that replaced its own", () => {
    // given an in-flight write of term 1
    log.append(entries(1, 1, 3));
    write(1);
    // when a new leader replaces its last entries, and the write completes
    log.truncateFrom(index(2));
    log.append(entries(2, 2, 3));
    write(2);
    log.markPersisted(1);
    // then only the common prefix is persisted
    expect(log.persisted).toBe(1);
    log.markPersisted(2);
    expect(log.persisted).toBe(3);
  });

  it("does not count a stale write if the same entries are appended again", () => {
    log.append(entries(3, 1, 2));
    write(1);
    log.truncateFrom(index(1));
    log.append(entries(2, 1, 2));
    write(2);
    log.truncateFrom(index(1));
    log.append(entries(3, 1, 2));
    write(3);
    log.markPersisted(1);
    log.markPersisted(2);
    expect(log.persisted).toBe(0);
    log.markPersisted(3);
    expect(log.persisted).toBe(2);
  });

  it("reads replaced entries from memory, never the old ones from disk", () => {
    log.append(entries(1, 1, 3));
    write(1);
    log.markPersisted(1);
    log.truncateFrom(index(2));
    expect(log.term(index(2))).toBeUndefined();
    log.append(entries(2, 2, 2));
    expect(log.lastIndex).toBe(2);
    expect(log.entries(index(1), index(3), NO_LIMIT).map((entry) => entry.term)).toEqual([1, 2]);
  });

  it("throws if writes complete out of order", () => {
    log.append(entries(1, 1, 1));
    write(1);
    log.append(entries(1, 2, 2));
    write(2);
    expect(() => log.markPersisted(2)).toThrow(InvariantViolation);
  });

  it("throws if committed entries are truncated", () => {
    log.append(entries(1, 1, 2));
    log.commitTo(index(2));
    expect(() => log.truncateFrom(index(2))).toThrow(InvariantViolation);
  });

  it("delivers only entries that are committed and persisted locally", () => {
    log.append(entries(1, 1, 3));
    log.commitTo(index(2));
    expect(log.hasEntriesToApply(NO_LIMIT)).toBe(false);
    write(1);
    log.markPersisted(1);
    expect(log.takeCommitted(NO_LIMIT).map((entry) => entry.index)).toEqual([1, 2]);
    expect(log.hasEntriesToApply(NO_LIMIT)).toBe(false);
  });

  it("holds entries back while the bytes being applied are at the limit", () => {
    log.append(entries(1, 1, 5));
    log.commitTo(index(5));
    write(1);
    log.markPersisted(1);
    // Each entry counts as 40 bytes.
    expect(log.takeCommitted(100).map((entry) => entry.index)).toEqual([1, 2]);
    expect(log.takeCommitted(100).map((entry) => entry.index)).toEqual([3]);
    expect(log.takeCommitted(100)).toEqual([]);
    log.markApplied(index(2));
    expect(log.takeCommitted(100).map((entry) => entry.index)).toEqual([4]);
  });

  it("evicts persisted and delivered entries from memory, and reads them from disk", () => {
    const last = 5000;
    for (let next = 1; next <= last; next += 1) {
      log.append(entries(1, next, next));
      write(next);
      log.markPersisted(next);
      log.commitTo(index(next));
      log.takeCommitted(NO_LIMIT);
      log.markApplied(index(next));
    }
    const diskReads: LogIndex[] = [];
    const read = disk.entries.bind(disk);
    disk.entries = (from, to) => {
      diskReads.push(from);
      return read(from, to);
    };
    expect(log.entries(index(10), index(12), NO_LIMIT)).toHaveLength(2);
    expect(diskReads).toEqual([10]);
  });

  it("limits entries by bytes, but returns at least one", () => {
    log.append(entries(1, 1, 5));
    expect(log.entries(index(1), index(6), 80)).toHaveLength(2);
    expect(log.entries(index(1), index(6), 1)).toHaveLength(1);
    expect(log.entries(index(6), index(6), 100)).toHaveLength(0);
  });

  it("throws if the disk lacks committed or applied entries", () => {
    disk.prepare([term(1), term(1)], term(1), undefined);
    expect(() => new RaftLog(disk, index(3), index(0))).toThrow(InvariantViolation);
    expect(() => new RaftLog(disk, index(0), index(3))).toThrow(InvariantViolation);
    expect(new RaftLog(disk, index(1), index(2)).commit).toBe(2);
  });
});
