// Tests when a snapshot is due and when it is deferred.
import { beforeEach, expect, test } from "vitest";
import {
  type DurableLog,
  emptyMembership,
  logIndex,
  nodeId,
  term,
} from "../../../src/raft/index.js";
import { SnapshotTaker } from "../../../src/raft/snapshot-taker.js";

const EVERY_ENTRIES = 10;
const MEMBERSHIP = { ...emptyMembership, voters: [{ id: nodeId("a"), address: "" }] };

let applied: number;
let isSending: boolean;
let saved: number[];
let taker: SnapshotTaker;

beforeEach(() => {
  applied = 0;
  isSending = false;
  saved = [];
  taker = new SnapshotTaker({
    log: logInMemory(),
    stateMachine: { snapshot: (index) => ({ index, content: [Buffer.from("state")] }) },
    policy: { everyEntries: EVERY_ENTRIES, everyBytes: 1_000, keepEntries: 0 },
    applier: {
      get appliedIndex() {
        return logIndex(applied);
      },
      isRestoring: false,
    },
    core: {
      membershipAt: () => MEMBERSHIP,
      status: () => ({ peers: [{ snapshotOffset: isSending ? 0 : undefined }] }),
    },
    onRaftEvents: () => undefined,
    onFailed: fail,
    onFatal: fail,
  });
});

function fail(error: unknown): never {
  throw error;
}

function logInMemory(): DurableLog {
  return {
    hardState: { term: term(1), vote: undefined, commit: logIndex(0) },
    membership: MEMBERSHIP,
    firstIndex: () => logIndex(1),
    lastIndex: () => logIndex(applied),
    term: () => term(1),
    entries: () => [],
    snapshot: () => undefined,
    snapshotChunk: () => undefined,
    write: () => Promise.resolve([]),
    compact: () => Promise.resolve(),
    saveSnapshot: (subject) => {
      saved.push(subject.index);
      return Promise.resolve({ ...subject, sizeBytes: 0, checksum: 0 });
    },
  };
}

function apply(count: number, bytes = 0): void {
  const data = Buffer.alloc(bytes);
  for (let done = 0; done < count; done += 1) {
    applied += 1;
    taker.markApplied([{ index: logIndex(applied), term: term(1), kind: "command", data }]);
  }
}

/** Ticks and waits for any snapshot that the tick started. */
async function tick(): Promise<void> {
  taker.tick();
  await taker.settled();
}

test("a snapshot is taken every everyEntries entries", async () => {
  apply(EVERY_ENTRIES - 1);
  await tick();
  expect(saved).toEqual([]);

  apply(1);
  await tick();
  await tick();
  expect(saved).toEqual([10]);

  apply(EVERY_ENTRIES);
  await tick();
  expect(saved).toEqual([10, 20]);
});

test("a snapshot is taken after everyBytes bytes", async () => {
  apply(2, 500);

  await tick();

  expect(saved).toEqual([2]);
});

test("a snapshot is deferred, up to a limit, while the previous one is being sent", async () => {
  isSending = true;
  apply(3 * EVERY_ENTRIES);
  await tick();
  expect(saved).toEqual([]);

  apply(EVERY_ENTRIES);
  await tick();
  expect(saved).toEqual([40]);
});

test("a deferred snapshot is taken once the transfer finishes", async () => {
  isSending = true;
  apply(EVERY_ENTRIES);
  await tick();
  isSending = false;

  await tick();

  expect(saved).toEqual([10]);
});

test("concurrent requests share one snapshot", async () => {
  apply(3);

  const [first, second] = await Promise.all([taker.take(), taker.take()]);

  expect(first).toBe(second);
  expect(saved).toEqual([3]);
});
