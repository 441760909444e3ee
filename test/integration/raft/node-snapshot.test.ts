// Tests how a node receives a snapshot in chunks, and the reads and entries that wait for it.
import { expect, test, vi } from "vitest";
import { emptyMembership, type Entry, logIndex, nodeId, term } from "../../../src/raft/index.js";
import { encodeMembership } from "../../../src/raft/core/index.js";
import { gate } from "../../support/raft/journal-machine.js";
import { LoneFollower, type Snapshot, snapshotOf } from "./lone-follower.js";

/** Returns a snapshot that takes several chunks to send and to read. */
function largeSnapshot(index: number, word: string): Snapshot {
  return snapshotOf(
    index,
    Array.from({ length: 40_000 }, (_, at) => `${word} ${at} of many`),
  );
}

function command(index: number, text: string): Entry {
  return { index: logIndex(index), term: term(1), kind: "command", data: Buffer.from(text) };
}

test("a read completes when a snapshot reaches its index", async () => {
  // given a follower that waits for a read index to be applied
  const follower = await LoneFollower.start();
  follower.receiveHeartbeat();
  const read = follower.node.readIndex();
  const { requestId } = await follower.waitForSent("read-index-request");
  follower.receiveReadIndex(requestId, 10);

  // when a snapshot at that index arrives
  follower.receiveSnapshot(snapshotOf(10, ["one", "two"]));

  // then the read completes
  expect(await read).toBe(10);
  expect(follower.machine.applied).toEqual(["one", "two"]);
});

test("entries after a snapshot are acknowledged during the restore and applied afterwards", async () => {
  const follower = await LoneFollower.start();
  const { closed, open } = gate();
  follower.machine.restoreGate = closed;
  follower.receiveSnapshot(snapshotOf(10, ["one"]));
  await vi.waitUntil(() => follower.machine.restoresStarted === 1);

  follower.receiveEntries([command(11, "two"), command(12, "three")]);

  const { result } = await follower.waitForSent("append-response");
  expect(result).toEqual({ success: true, matchIndex: 12 });
  expect(follower.node.appliedIndex).toBe(0);
  open();
  await vi.waitUntil(() => follower.node.appliedIndex === 12);
  expect(follower.machine.applied).toEqual(["one", "two", "three"]);
});

test("a newer snapshot replaces one that is being restored", async () => {
  // given a restore that has read a part of its snapshot
  const follower = await LoneFollower.start();
  const { closed, open } = gate();
  follower.machine.restoreGate = closed;
  follower.receiveSnapshot(largeSnapshot(10, "old"));
  await vi.waitUntil(() => follower.machine.restoresStarted === 1);

  // when entries, and a snapshot that covers them, arrive before it continues
  follower.receiveEntries([command(11, "covered")]);
  follower.receiveSnapshot(snapshotOf(20, ["new"]));
  await vi.waitUntil(() => follower.node.snapshotIndex === 20);
  open();

  // then only the newer one is restored
  await vi.waitUntil(() => follower.node.appliedIndex === 20);
  expect(follower.machine.restored).toEqual([20]);
  expect(follower.machine.applied).toEqual(["new"]);
});

test("a transfer starts again from offset 0 if the receiver restarts", async () => {
  // given a receiver that had a part of the snapshot
  const snapshot = largeSnapshot(10, "state");
  const half = snapshot.data.byteLength / 2;
  const before = await LoneFollower.start();
  before.receiveSnapshot(snapshot, 0, half);
  expect((await before.waitForSent("snapshot-response")).result).toEqual({
    kind: "progress",
    nextOffset: half,
  });
  const after = await before.restart();

  // when the leader continues from its last offset
  after.receiveSnapshot(snapshot, half);

  // then the receiver requests offset 0, and the whole snapshot arrives
  expect((await after.waitForSent("snapshot-response")).result).toEqual({
    kind: "progress",
    nextOffset: 0,
  });
  after.sent.splice(0);
  after.receiveSnapshot(snapshot, 0, half);
  expect((await after.waitForSent("snapshot-response")).result).toEqual({
    kind: "progress",
    nextOffset: half,
  });
  after.receiveSnapshot(snapshot, half);
  await vi.waitUntil(() => after.node.appliedIndex === 10);
  expect(after.machine.applied).toHaveLength(40_000);
});

test("a node restarts from a received snapshot", async () => {
  const before = await LoneFollower.start();
  before.receiveSnapshot(snapshotOf(10, ["one"]));
  await vi.waitUntil(() => before.node.appliedIndex === 10);
  before.receiveEntries([command(11, "two")]);
  await vi.waitUntil(() => before.node.appliedIndex === 11);

  const after = await before.restart();
  await vi.waitUntil(() => after.node.appliedIndex >= 10);

  expect(after.machine.restored).toEqual([10]);
  expect(after.storage.lastIndex()).toBe(11);
});

test("a joining server takes no snapshot until it knows its configuration", async () => {
  // given a joining server whose log has no configuration yet
  const follower = await LoneFollower.start(emptyMembership);
  follower.receiveEntries([command(1, "one"), command(2, "two")]);
  await vi.waitUntil(() => follower.node.appliedIndex === 2);
  expect(await follower.node.takeSnapshot()).toBeUndefined();

  // when a membership entry arrives
  const voters = [{ id: nodeId("b"), address: "host-b:1" }];
  const data = encodeMembership({ ...emptyMembership, voters });
  follower.receiveEntries([{ index: logIndex(3), term: term(1), kind: "membership", data }]);
  await vi.waitUntil(() => follower.node.appliedIndex === 3);

  // then the snapshot includes it
  expect(await follower.node.takeSnapshot()).toMatchObject({ index: 3, membership: { voters } });
  expect(follower.node.membershipAt(logIndex(3))?.voters).toEqual(voters);
});

test("a snapshot with a wrong checksum is rejected, and the log is kept", async () => {
  const follower = await LoneFollower.start();
  follower.receiveEntries([command(1, "one")]);
  await follower.waitForSent("append-response");
  const { meta, data } = snapshotOf(10, ["two"]);

  follower.receiveSnapshot({ meta: { ...meta, checksum: (meta.checksum ^ 1) >>> 0 }, data });

  const { result } = await follower.waitForSent("snapshot-response");
  expect(result).toEqual({ kind: "corrupt" });
  expect(follower.node.status()).toMatchObject({ commit: 1, lastIndex: 1 });
  expect(follower.node.snapshotIndex).toBe(0);
});
