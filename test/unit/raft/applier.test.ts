// Tests how entries and snapshots are queued, dropped and applied to the state machine.
import { beforeEach, expect, test, vi } from "vitest";
import {
  emptyMembership,
  type Entry,
  logIndex,
  NodeStopped,
  type SnapshotMeta,
  term,
} from "../../../src/raft/index.js";
import { Applier, SnapshotContent } from "../../../src/raft/applier.js";
import { rejectedWith, gate, Journal } from "../../support/raft/journal-machine.js";

/** The newest snapshot on disk. It is read in chunks of one line. */
let onDisk: { readonly meta: SnapshotMeta; readonly data: Buffer } | undefined;
let machine: Journal;
let stopping: AbortController;
let events: string[];
let fatalErrors: unknown[];

beforeEach(() => {
  onDisk = undefined;
  machine = new Journal();
  stopping = new AbortController();
  events = [];
  fatalErrors = [];
});

function putOnDisk(index: number, lines: readonly string[]): SnapshotMeta {
  const data = Buffer.from(lines.map((line) => `${line}\n`).join(""));
  const position = { index: logIndex(index), term: term(1), membership: emptyMembership };
  onDisk = { meta: { ...position, sizeBytes: data.byteLength, checksum: 0 }, data };
  return onDisk.meta;
}

function readLine(meta: SnapshotMeta, offset: number): Uint8Array | undefined {
  if (onDisk?.meta !== meta) return undefined;
  return onDisk.data.subarray(offset, onDisk.data.indexOf("\n", offset) + 1);
}

function createApplier(): Applier {
  return new Applier({
    log: { snapshot: () => onDisk?.meta, snapshotChunk: readLine },
    stateMachine: machine,
    signal: stopping.signal,
    beforeRestore: () => {
      events.push("before restore");
      return Promise.resolve();
    },
    onApplied: (index) => events.push(`applied ${index}`),
    onFatal: (error) => fatalErrors.push(error),
  });
}

function entry(index: number, text: string): Entry {
  return { index: logIndex(index), term: term(1), kind: "command", data: Buffer.from(text) };
}

test("entries wait until the snapshot on disk is restored", async () => {
  putOnDisk(10, ["one", "two"]);
  const applier = createApplier();
  applier.apply([entry(11, "three")]);
  expect(events).toEqual([]);

  applier.start();
  await applier.settled();

  expect(events).toEqual(["before restore", "applied 10", "applied 11"]);
  expect(machine.applied).toEqual(["one", "two", "three"]);
});

test("the restored fraction follows the reads, and is undefined without a restore", async () => {
  const applier = createApplier();
  const fractions = [applier.restoredFraction];
  machine.restore = async (_meta, content) => {
    for await (const _ of content) fractions.push(applier.restoredFraction);
  };

  for (const index of [10, 20]) {
    applier.restore(putOnDisk(index, ["one", "two"]));
    fractions.push(applier.restoredFraction);
    await applier.settled();
    fractions.push(applier.restoredFraction);
  }

  expect(fractions).toEqual([undefined, 0, 0.5, 1, undefined, 0, 0.5, 1, undefined]);
});

test("a newer snapshot discards the pending snapshot and the entries that it covers", async () => {
  const { closed, open } = gate();
  machine.restoreGate = closed;
  const applier = createApplier();
  applier.restore(putOnDisk(10, ["old"]));
  applier.apply([entry(11, "covered")]);
  await vi.waitUntil(() => machine.restoresStarted === 1);

  applier.restore(putOnDisk(20, ["new"]));
  applier.apply([entry(21, "newest")]);
  open();
  await applier.settled();

  expect(machine.applied).toEqual(["new", "newest"]);
  expect(events).not.toContain("applied 11");
});

test("a snapshot that is replaced on disk during a restore does not cause a failure", async () => {
  const { closed, open } = gate();
  machine.restoreGate = closed;
  const applier = createApplier();
  applier.restore(putOnDisk(10, ["old", "older"]));
  await vi.waitUntil(() => machine.restoresStarted === 1);
  const newer = putOnDisk(20, ["new"]);
  open();
  await applier.settled();
  expect(applier.isRestoring).toBe(true);

  applier.restore(newer);
  await applier.settled();

  expect(fatalErrors).toEqual([]);
  expect(machine.restored).toEqual([20]);
});

test("a failed restore is fatal", async () => {
  const failure = new Error("not a snapshot of mine");
  machine.restoreGate = rejectedWith(failure);
  const applier = createApplier();

  applier.restore(putOnDisk(10, ["one", "two"]));
  await applier.settled();

  expect(fatalErrors).toEqual([failure]);
  expect(events).not.toContain("applied 10");
});

test("nothing is applied after the node stops", async () => {
  const { closed, open } = gate();
  machine.restoreGate = closed;
  const applier = createApplier();
  applier.restore(putOnDisk(10, ["one"]));
  await vi.waitUntil(() => machine.restoresStarted === 1);

  stopping.abort();
  open();
  await applier.settled();

  expect(applier.appliedIndex).toBe(0);
  expect(events).toEqual(["before restore"]);
});

test("reading a snapshot yields to the event loop between chunks", async () => {
  const meta = putOnDisk(10, ["one", "two", "three"]);
  const content = new SnapshotContent({ snapshotChunk: readLine }, meta, stopping.signal);
  const order: string[] = [];

  for await (const chunk of content) {
    order.push(Buffer.from(chunk).toString().trim());
    setImmediate(() => order.push("a turn"));
  }

  expect(order).toEqual(["one", "a turn", "two", "a turn", "three", "a turn"]);
});

test("reading a snapshot fails when the node stops", async () => {
  const meta = putOnDisk(10, ["one", "two"]);
  const content = new SnapshotContent({ snapshotChunk: readLine }, meta, stopping.signal);
  const chunks = content[Symbol.asyncIterator]();
  await chunks.next();

  stopping.abort();

  await expect(chunks.next()).rejects.toThrow(NodeStopped);
});
