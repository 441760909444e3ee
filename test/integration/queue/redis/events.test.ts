// Tests the event stream that the apply script writes, read in pages and by tailing it.
import type { Redis } from "ioredis";
import { afterEach, describe, expect, it, vi } from "vitest";
import { AttemptOutcome, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { RedisApplier } from "../../../../src/queue/redis/apply/applier.js";
import { RedisConnection } from "../../../../src/platform/redis/connection.js";
import { EventReader, EventsGone } from "../../../../src/queue/redis/event-reader.js";
import type {
  EventPosition,
  TaskChange,
} from "../../../../src/queue/redis/records/event-record.js";
import { RedisErasure } from "../../../../src/queue/redis/erasure.js";
import { variableWrite } from "../../../support/variables.js";
import { EventTail } from "../../../../src/queue/redis/event-tail.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  definition,
  entry,
  failed,
  finish,
  promote,
  release,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let redis: Redis;
let log: AppliedLog;
let reader: EventReader;
withFreshRedis((client, applied) => {
  redis = client;
  log = applied;
  reader = new EventReader({ redis, keys: log.keys });
});

const START: EventPosition = { index: 1, position: 0 };
const summarize = ({ index, position, id, status, attempt }: TaskChange): string =>
  `${index}.${position} ${id} ${TaskStatus[status]} ${attempt}`;

/** Reads every change from a position onwards, page by page. */
async function changesFrom(from: EventPosition): Promise<TaskChange[]> {
  const found: TaskChange[] = [];
  for (let next = from; ;) {
    const records = await reader.read(next);
    if (records.length === 0) return found;
    for (const { changes } of records) {
      found.push(
        ...changes.filter(({ index, position }) => index > next.index || position >= next.position),
      );
    }
    next = records.at(-1)?.next ?? next;
  }
}

describe("the event stream", () => {
  it("has every task change once, in log order", async () => {
    await log.append(submit("a", "b", definition("later", { runAtMs: AT_MS + 5 })));
    await log.append([assign(["a", "b"], { nodeId: "node-2" })]);
    await log.append([finish(completed("a", 2), failed("b", 2, AT_MS + 50))]);
    await log.append(promote(10), AT_MS + 60);
    await log.append([assign(["b", "later"], { attempt: 2 }), release("b", 5)], AT_MS + 61);
    await log.append([cancel("b", "later"), retry("b")], AT_MS + 62);

    expect((await changesFrom(START)).map(summarize)).toEqual([
      "1.0 a PENDING 0",
      "1.1 b PENDING 0",
      "1.2 later SCHEDULED 0",
      "2.0 a RUNNING 1",
      "2.1 b RUNNING 1",
      "3.0 a COMPLETED 1",
      "3.1 b SCHEDULED 1",
      "4.0 later PENDING 0",
      "4.1 b PENDING 1",
      "5.0 b RUNNING 2",
      "5.1 later RUNNING 2",
      "5.2 b PENDING 1",
      "6.0 b CANCELLED 1",
      "6.1 later CANCELLED 2",
      "6.2 b PENDING 0",
    ]);
  });

  it("includes a change's type, queue, node and time, even with long names", async () => {
    const type = "ä".repeat(128);
    await log.append(submit(definition("a", { type, queue: "späße:1" }), "b"), AT_MS);
    await log.append(assign(["a"], { nodeId: "node-2" }), AT_MS + 7);

    const changes = await changesFrom(START);

    expect(changes).toMatchObject([
      { id: "a", type, queue: "späße:1", workerId: "", atMs: AT_MS },
      { id: "b", type: "process", queue: "default", workerId: "", atMs: AT_MS },
      { id: "a", type, queue: "späße:1", workerId: "node-2", atMs: AT_MS + 7 },
    ]);
  });

  it("includes the number, outcome and error of an attempt that did not complete", async () => {
    const [lost, lapsed] = [AttemptOutcome.LOST, AttemptOutcome.LAPSED];
    await log.append(submit("a", "b", "c", "d", "e"));
    await log.append(assign(["a", "b", "c", "d", "e"], { attempt: 2 }));
    await log.append([
      release("a", 2, { reason: lost, cause: "restarted" }),
      release("b", 2, { reason: lapsed, cause: "é".repeat(300) }),
      finish(completed("c", 2), failed("d", 2, AT_MS + 50)),
      assign(["a"], { attempt: 2, nodeId: "node-2" }),
      cancel("e"),
    ]);

    const changes = await changesFrom({ index: 3, position: 0 });

    expect(changes.map(({ id, attempt, ended }) => [id, attempt, ended])).toEqual([
      ["a", 1, { attempt: 2, outcome: lost, error: "restarted" }],
      ["b", 1, { attempt: 2, outcome: lapsed, error: "é".repeat(100) }],
      ["c", 2, undefined],
      ["d", 2, { attempt: 2, outcome: AttemptOutcome.FAILED, error: "it broke" }],
      ["a", 2, undefined],
      ["e", 2, { attempt: 2, outcome: AttemptOutcome.CANCELLED, error: "" }],
    ]);
  });

  it("includes those details for each of many attempts that were lost together", async () => {
    const ids = Array.from({ length: 300 }, (_, n) => `t${n}`);
    await log.append([submit(...ids), assign(ids)]);
    await log.append(ids.map((id) => release(id, 1, { cause: "the node is gone" })));

    const changes = await changesFrom({ index: 2, position: 0 });

    const ended = { attempt: 1, outcome: AttemptOutcome.LOST, error: "the node is gone" };
    expect(changes.map((change) => change.ended)).toEqual(ids.map(() => ended));
  });

  it("has no record for commands that changed nothing", async () => {
    await log.append(submit("a"));
    await log.append([submit("a"), finish(completed("a", 9)), cancel("absent")]);
    await log.append([]);

    expect(await redis.xlen(log.keys.events)).toBe(1);
    expect(await reader.lastIndex()).toBe(1);
  });

  it("can be read from any position, even within a large entry", async () => {
    const ids = Array.from({ length: 300 }, (_, n) => `t${n}`);
    await log.append(submit(...ids));
    await log.append(assign(ids));
    const all = await changesFrom(START);

    expect(all.map(({ id }) => id)).toEqual([...ids, ...ids]);
    for (const position of [0, 1, 127, 128, 129, 255, 256, 299]) {
      const rest = await changesFrom({ index: 1, position });
      expect(rest).toEqual(all.slice(position));
    }
    // A position just past the first entry's last change.
    expect(await changesFrom({ index: 1, position: 300 })).toEqual(all.slice(300));
    expect(await changesFrom({ index: 3, position: 0 })).toEqual([]);
  });

  it("is bounded, and reports its oldest complete index", async () => {
    const applier = new RedisApplier({ redis, keys: log.keys, maxEventRecords: 100 });
    for (let index = 1; index <= 400; index += 1) {
      await applier.apply([entry(index, [submit(`t${index}`)])]);
    }

    expect(await redis.xlen(log.keys.events)).toBeLessThanOrEqual(200);
    const rejection = await reader.read(START).catch((error: unknown) => error);
    if (!(rejection instanceof EventsGone)) throw new Error("the oldest events were not trimmed");
    const oldest = await reader.oldestIndex();
    expect(rejection.oldestIndex).toBe(oldest);
    const [first] = await changesFrom({ index: oldest, position: 0 });
    expect(first?.index).toBe(oldest);
    await expect(reader.read({ index: oldest - 1, position: 0 })).rejects.toThrow(EventsGone);
  });

  it.each([
    { records: 1_500, notices: 1, length: 1_000 },
    { records: 200, notices: 1, length: 15_000 },
    { records: 10, notices: 20, length: 16_000 },
  ])("is limited in size with %o", async ({ records, notices, length }) => {
    const maxBytes = 1_000_000;
    const applier = new RedisApplier({ redis, keys: log.keys, maxEventBytes: () => maxBytes });
    const write = variableWrite({ notices: Array<string>(notices).fill("x".repeat(length)) });
    const value = { writes: [{ id: "w", queue: "q", write }] };
    await applier.apply(
      Array.from({ length: records }, (_, i) => entry(i + 1, [{ $case: "writeVariables", value }])),
    );

    expect(await redis.call("MEMORY", "USAGE", log.keys.events, "SAMPLES", 0)).toBeLessThan(
      maxBytes,
    );
    const retained = await changesFrom({ index: await reader.oldestIndex(), position: 0 });
    expect(retained.length * length).toBeGreaterThan(maxBytes / 4);
    expect(retained.at(-1)?.index).toBe(records);
  });

  it.each([3, 300])("keeps no bytes of an erased record that %i others follow", async (count) => {
    await redis.config("SET", "rdbcompression", "no");
    const ids = ["SECRET", ...Array.from({ length: count }, (_, i) => `t${i}`)];
    const applier = new RedisApplier({ redis, keys: log.keys });
    await applier.apply(ids.map((id, i) => entry(i + 1, [submit(id)])));
    const holdsSecret = async () => (await redis.dumpBuffer(log.keys.events)).includes("SECRET");
    expect(await holdsSecret()).toBe(true);

    await new RedisErasure({ redis, keys: log.keys }).erase(1, AT_MS, new AbortController().signal);

    expect(await holdsSecret()).toBe(false);
    const newest = await changesFrom({ index: count - 1, position: 0 });
    expect(newest.map(({ id }) => id)).toEqual(ids.slice(-3));
  });

  it("is the same after a replay from the start", async () => {
    await log.append(submit("a", "b"));
    await log.append([]);
    await log.append([assign(["a", "b"])]);
    const before = await changesFrom(START);
    const records = await redis.xrange(log.keys.events, "-", "+");

    await redis.flushall();
    await log.applier.apply(log.entries);

    expect(await changesFrom(START)).toEqual(before);
    expect(await redis.xrange(log.keys.events, "-", "+")).toEqual(records);
  });

  it("does not duplicate a record if Redis kept the stream and lost the rest", async () => {
    await log.append(submit("a"));
    const savedStream = await redis.dumpBuffer(log.keys.events);
    await redis.flushall();
    await redis.restore(log.keys.events, 0, savedStream);

    await log.applier.apply(log.entries);
    await log.append(assign(["a"]));

    expect((await changesFrom(START)).map(summarize)).toEqual([
      "1.0 a PENDING 0",
      "2.0 a RUNNING 1",
    ]);
  });

  it("reports events from before a snapshot restore as gone", async () => {
    await log.append(submit("a"));
    await redis.flushall();
    // Simulate a restored snapshot, which has no earlier events.
    await redis.set(log.keys.applied, "10 1");
    await log.applier.convert(() => undefined);

    await expect(reader.read({ index: 5, position: 0 })).rejects.toMatchObject({ oldestIndex: 11 });
    await log.applier.apply([entry(11, [submit("b")])]);
    await expect(reader.read({ index: 5, position: 0 })).rejects.toMatchObject({ oldestIndex: 11 });
    expect((await changesFrom({ index: 11, position: 0 })).map(summarize)).toEqual([
      "11.0 b PENDING 0",
    ]);
  });

  it("reports every gap to the reader", async () => {
    await log.append(submit("a"));
    // Simulate a snapshot restore after Redis lost only its latest writes.
    await redis.set(log.keys.applied, "10 1");
    await log.applier.convert(() => undefined);
    await log.applier.apply([entry(11, [submit("b")])]);

    const [record, ...others] = await reader.read(START);

    expect(record?.changes.map(summarize)).toEqual(["1.0 a PENDING 0"]);
    expect(others).toEqual([]);
    const next = record?.next ?? START;
    await expect(reader.read(next)).rejects.toMatchObject({ oldestIndex: 11 });
  });
});

describe("the tail of the stream", () => {
  const openTails: EventTail[] = [];
  afterEach(() => {
    for (const tail of openTails.splice(0)) tail.close();
  });

  function createTail(): EventTail {
    const { host = "", port = 0 } = redis.options;
    const tail = new EventTail({
      keys: log.keys,
      commandTimeoutMs: 1_000,
      connect: () =>
        new RedisConnection({
          endpoint: { url: `redis://${host}:${port}` },
          commandTimeoutMs: 1_000,
          name: "tail",
        }),
    });
    openTails.push(tail);
    return tail;
  }
  const idsFrom = (tail: EventTail, from: EventPosition) =>
    tail.recordsFrom(from)?.flatMap(({ changes }) => changes.map(({ id }) => id));

  it("has only the events added after it started", async () => {
    await log.append(submit("before"));
    const tail = createTail();
    tail.open();
    const next = { index: 2, position: 0 };
    await vi.waitFor(() => expect(tail.recordsFrom(next)).toEqual([]));

    await log.append(submit("a", "b"));
    await log.append(submit("c"));

    await vi.waitFor(() => expect(idsFrom(tail, next)).toEqual(["a", "b", "c"]));
    expect(idsFrom(tail, { index: 3, position: 0 })).toEqual(["c"]);
    expect(tail.recordsFrom(START)).toBeUndefined();
  });

  it("wakes a waiting reader", async () => {
    const tail = createTail();
    tail.open();
    await vi.waitFor(() => expect(tail.recordsFrom(START)).toEqual([]));
    const woken = tail.waitForRecord(60_000, new AbortController().signal);

    await log.append(submit("a"));

    await woken;
    expect(idsFrom(tail, START)).toEqual(["a"]);
  });

  it("continues from its position after Redis is wiped and catches up", async () => {
    await log.append(submit("a"));
    const tail = createTail();
    tail.open();
    const next = { index: 2, position: 0 };
    await vi.waitFor(() => expect(tail.recordsFrom(next)).toEqual([]));
    await log.append(submit("b"));
    await vi.waitFor(() => expect(idsFrom(tail, next)).toEqual(["b"]));

    await redis.flushall();
    await log.applier.apply(log.entries);
    await log.append(submit("c"));

    await vi.waitFor(() => expect(idsFrom(tail, next)).toEqual(["b", "c"]));
  });

  it("keeps a connection only while there are readers", async () => {
    const tailConnectionCount = async (): Promise<number> =>
      String(await redis.client("LIST")).split("name=tail").length - 1;
    // Redis may not have noticed yet that an earlier test closed its connection.
    await vi.waitFor(async () => expect(await tailConnectionCount()).toBe(0));
    const tail = createTail();
    expect(await tailConnectionCount()).toBe(0);

    const first = tail.open();
    const second = tail.open();
    await vi.waitFor(async () => expect(await tailConnectionCount()).toBe(1));
    first();
    second();

    await vi.waitFor(async () => expect(await tailConnectionCount()).toBe(0));
  });
});
