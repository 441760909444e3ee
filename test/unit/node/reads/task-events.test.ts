// Tests many watchers on one node. They share messages and must not starve the event loop.
import { setImmediate as nextTurn } from "node:timers/promises";
import { describe, expect, test } from "vitest";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import {
  WatchTasksRequest,
  type WatchTasksResponse,
} from "../../../../src/gen/mesh/v1/task_service.js";
import { TaskEvents } from "../../../../src/node/reads/task-events.js";
import { EventsGone } from "../../../../src/queue/redis/event-reader.js";
import {
  isBefore,
  type EventPosition,
  type EventRecord,
} from "../../../../src/queue/redis/records/event-record.js";
import { NoLeader } from "../../../../src/raft/index.js";

const CHANGES_PER_RECORD = 100;
const WATCH_ALL = { ...WatchTasksRequest.decode(new Uint8Array()), fromIndex: 1, batched: true };

function eventRecord(index: number): EventRecord {
  const changes = Array.from({ length: CHANGES_PER_RECORD }, (_, position) => ({
    ...{ index, position, id: `t${index}.${position}`, status: TaskStatus.PENDING, attempt: 0 },
    ...{ workerId: "", queue: "default", type: "process", atMs: 1, ended: undefined, changes: [] },
  }));
  const next = { index: index + 1, position: 0 };
  return { index, position: 0, previousIndex: index - 1, changes, next };
}

/** A node whose event stream has `records` records, in memory from index `inMemoryFrom`. */
function nodeWith(
  records: number,
  inMemoryFrom: number,
  { retainedFrom = 1, appliedIndex = records } = {},
) {
  const all = Array.from({ length: records }, (_, at) => eventRecord(at + 1));
  const after = (from: EventPosition) => all.filter(({ next }) => isBefore(from, next));
  const pageSizes: number[] = [];
  const events = new TaskEvents({
    tail: {
      open: () => () => undefined,
      recordsFrom: (from) => (from.index < inMemoryFrom ? undefined : after(from)),
      waitForRecord: (_timeoutMs, signal) =>
        new Promise((resolve) => signal.addEventListener("abort", () => resolve(), { once: true })),
    },
    reader: {
      read: (from, maxRecords) => {
        if (from.index < retainedFrom)
          return Promise.reject(new EventsGone(from.index, retainedFrom, records));
        const page = after(from).slice(0, maxRecords);
        pageSizes.push(page.length);
        return Promise.resolve(page);
      },
      oldestIndex: () => Promise.resolve(1),
      largeResultOf: ({ id }) => Promise.resolve(`"result of ${id}"`),
    },
    appliedIndex: () => appliedIndex,
    readIndex: () =>
      appliedIndex < records ? Promise.reject(new NoLeader()) : Promise.resolve(records),
  });
  return { events, pageSizes, records: all };
}

/** Collects a watcher's batches until it has received `records` of them. */
async function collectBatches(
  events: TaskEvents,
  records: number,
  onBatch: (batch: WatchTasksResponse) => void = () => undefined,
): Promise<readonly WatchTasksResponse[]> {
  const stop = new AbortController();
  const batches: WatchTasksResponse[] = [];
  for await (const batch of events.watch(WATCH_ALL, stop.signal)) {
    if (batch.changes.length === 0) continue;
    onBatch(batch);
    batches.push(batch);
    if (batches.length === records) stop.abort();
  }
  return batches;
}

describe("a node that is behind the retained events, and has no leader", () => {
  const firstMessage = async (request: Partial<WatchTasksRequest>) => {
    const { events } = nodeWith(9, 1, { retainedFrom: 5, appliedIndex: 0 });
    const stop = new AbortController();
    for await (const first of events.watch({ ...WATCH_ALL, ...request }, stop.signal)) return first;
    return undefined;
  };

  test.each([true, false])("starts a new watch at the end, with notices %s", async (notices) => {
    expect(await firstMessage({ fromIndex: undefined, notices })).toMatchObject({
      index: 10,
      changes: [],
    });
  });

  test("rejects a watch that resumes before them", async () => {
    await expect(firstMessage({ fromIndex: 2 })).rejects.toMatchObject({ code: "events_gone" });
  });
});

describe("task watchers", () => {
  test.each([
    [true, '"result of t1.1"'],
    [false, undefined],
  ])(
    "with notices %s get a large result as %s, and can resume after it",
    async (notices, result) => {
      const { events, records } = nodeWith(1, 1);
      const details = { externalId: "", number: 0, previous: 0, runAtMs: 0, taskId: "t1.1" };
      records[0].changes[1].details = { ...details, result: "" };
      const batches: WatchTasksResponse[] = [];

      for await (const batch of events.watch(
        { ...WATCH_ALL, notices },
        new AbortController().signal,
      ))
        if (batch.changes.length > 0 && batches.push(batch) === CHANGES_PER_RECORD) break;

      expect(batches[1]).toMatchObject({
        index: 1,
        position: 2,
        changes: [{ details: { result } }],
      });
      expect(batches.at(-1)).toMatchObject({ index: 2, position: 0 });
    },
  );

  test("share the messages of the records that are in memory", async () => {
    const { events, records } = nodeWith(5, 1);
    const [one, other] = await Promise.all([collectBatches(events, 5), collectBatches(events, 5)]);
    expect(one.map(({ changes }) => changes)).toEqual(records.map(({ changes }) => changes));
    // The first read comes from Redis.
    const shared = one.filter((batch, at) => batch === other[at]);
    expect(shared.length).toBeGreaterThan(0);
  });

  test("together receive a limited number of changes per event loop turn", async () => {
    const { events } = nodeWith(60, 1);
    let changesThisTurn = 0;
    let maxPerTurn = 0;
    let activeWatchers = 50;
    const watches = Array.from({ length: activeWatchers }, () =>
      collectBatches(events, 60, ({ changes }) => (changesThisTurn += changes.length)).then(
        () => (activeWatchers -= 1),
      ),
    );
    while (activeWatchers > 0) {
      maxPerTurn = Math.max(maxPerTurn, changesThisTurn);
      changesThisTurn = 0;
      await nextTurn();
    }
    await Promise.all(watches);
    expect(maxPerTurn).toBeGreaterThan(0);
    expect(maxPerTurn).toBeLessThanOrEqual(2_000 + CHANGES_PER_RECORD);
  });

  test("read small pages from Redis while they are behind the in-memory records", async () => {
    const { events, pageSizes, records } = nodeWith(40, 1_000);
    const batches = await collectBatches(events, 40);
    expect(batches.flatMap(({ changes }) => changes)).toEqual(
      records.flatMap(({ changes }) => changes),
    );
    expect(Math.max(...pageSizes)).toBe(2);
  });
});
