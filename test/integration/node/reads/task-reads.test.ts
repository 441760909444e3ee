// Tests a node's reads while Redis is unavailable, lagging or failing over. In a failover, connections switch
// to the new primary one at a time.
import { beforeEach, describe, expect, test, vi } from "vitest";
import { type Task, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { CountTasksRequest, TaskAction } from "../../../../src/gen/mesh/v1/task_selection.js";
import { GetTaskRequest, ListTasksRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { TaskFeed } from "../../../../src/node/reads/task-feed.js";
import { NodeTaskReads, type TaskReadsOptions } from "../../../../src/node/reads/task-reads.js";
import { type LogIndex, logIndex, NodeStopped } from "../../../../src/raft/index.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import { DefinitionCache } from "../../../../src/queue/state/definition-cache.js";
import {
  type AppliedLog,
  AT_MS,
  assign,
  completed,
  definition,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { LogWriter } from "../../../../src/queue/redis/apply/background-writes.js";
import { RedisUnavailable } from "../../../../src/queue/redis/errors.js";
import { withFreshRedis } from "../../queue/redis/fresh-redis.js";

let log: AppliedLog;
let logWriter: LogWriter;
withFreshRedis((redis, fresh) => {
  log = fresh;
  logWriter = new LogWriter({ redis, keys: log.keys });
});

/** Longer than any test. */
const LONG_MS = 600_000;
const EMPTY_REQUEST = GetTaskRequest.decode(new Uint8Array());

const unused = (): never => {
  throw new Error("unexpected call");
};

const NO_READER = {
  readAtIndex: unused,
  getTask: unused,
  list: unused,
  count: unused,
  deadLetterGroups: unused,
  family: { results: unused },
};

/** The state that a node has from its log and from Redis, apart from the read itself. */
interface NodeState {
  readonly applyDeferred?: () => void;
  readonly committed: number;
  readonly connected?: boolean;
  readonly definitions?: DefinitionCache;
  /** The last applied index that Redis has published. */
  readonly appliedIndex?: number;
  /** Overrides `appliedIndex`. */
  readonly watch?: TaskReadsOptions["appliedWatch"];
  readonly reader?: TaskReadsOptions["reader"];
  /** The running tasks according to the node's log. */
  readonly table?: AssignmentTable;
  readonly feed?: TaskFeed;
  readonly raft?: TaskReadsOptions["raft"];
}

/** Fakes the applied-index notifications of a Redis that lags behind the log. */
class FakeAppliedWatch {
  #onReached: (() => void) | undefined;
  readonly highestIndex: number;
  constructor(public appliedIndex: number) {
    this.highestIndex = appliedIndex;
  }

  waitFor(index: number): Promise<boolean> {
    if (this.appliedIndex >= index) return Promise.resolve(true);
    return new Promise((resolve) => (this.#onReached = () => resolve(this.appliedIndex >= index)));
  }
  waitForWaiter(): Promise<void> {
    return vi.waitFor(() => expect(this.#onReached).toBeDefined());
  }
  publish(appliedIndex: number): void {
    this.appliedIndex = appliedIndex;
    this.#onReached?.();
  }
}

function readsOf({
  committed,
  connected = true,
  definitions = new DefinitionCache(1_000),
  appliedIndex = committed,
  watch = {
    appliedIndex,
    highestIndex: appliedIndex,
    waitFor: (index) => Promise.resolve(index <= appliedIndex),
  },
  reader = connected ? log.reader : NO_READER,
  table = new AssignmentTable(),
  feed = new TaskFeed(),
  raft = { readIndex: () => Promise.resolve(logIndex(committed)) },
  applyDeferred = () => undefined,
}: NodeState): NodeTaskReads {
  return new NodeTaskReads({
    raft,
    machine: { appliedIndex: committed, definitions, table },
    reader,
    logs: { read: unused },
    logWriter,
    appliedWatch: watch,
    applyDeferred,
    redisConnected: () => connected,
    feed,
    events: { watch: unused },
    maxWaitMs: LONG_MS,
    now: Date.now,
  });
}

function read(query: Partial<GetTaskRequest>, node: NodeState): Promise<Task> {
  const request = { ...EMPTY_REQUEST, id: "a", ...query };
  return readsOf(node).get(request, new AbortController().signal);
}

test.each([{ minIndex: 3 }, { linearizable: true }])(
  "a read that must reflect an entry waits until Redis has applied it: %o",
  async (query) => {
    await log.append(submit("a"));

    const result = read(query, { committed: 3 });
    await log.append(assign(["a"]));
    await log.append(finish(completed("a", 2)));

    expect((await result).status).toBe(TaskStatus.COMPLETED);
  },
);

describe("a call on the leader wakes a deferred write and waits for it", () => {
  const line = { id: "a", messages: ["started"] };

  function withDeferredWrite(state: Partial<NodeState> = {}): NodeTaskReads {
    const watch = new FakeAppliedWatch(0);
    let write: Promise<void> | undefined;
    const applyDeferred = (): void => {
      write ??= log.append([submit("a"), assign(["a"])]).then(() => watch.publish(1));
    };
    return readsOf({ committed: 1, watch, applyDeferred, ...state });
  }

  test.each(["waitForAcknowledged", "waitForCommitted"] as const)("%s", async (method) => {
    await withDeferredWrite()[method]();

    expect(await log.reader.getTask("a")).toBeDefined();
  });

  test("a read by ID", async () => {
    const task = await withDeferredWrite().get(
      { ...EMPTY_REQUEST, id: "a" },
      new AbortController().signal,
    );

    expect(task.status).toBe(TaskStatus.RUNNING);
  });

  test("a list, even if this node has not learned of the commit", async () => {
    const raft = { readIndex: () => Promise.resolve(logIndex(1)) };

    const { tasks } = await withDeferredWrite({ committed: 0, raft }).list(LIST_ALL);

    expect(tasks).toMatchObject([{ id: "a" }]);
  });

  test("a log line", async () => {
    expect(await withDeferredWrite().appendLog(line)).toEqual({ count: 1 });
  });

  test("a log line of a running task, without a read or a quorum", async () => {
    const table = new AssignmentTable();
    table.apply(1, { atMs: AT_MS, commands: [{ kind: assign(["a"]) }] });
    const reads = withDeferredWrite({ table, reader: NO_READER, raft: { readIndex: unused } });

    expect(await reads.appendLog(line)).toEqual({ count: 1 });
  });
});

describe("the log does not replace Redis", () => {
  const UNAVAILABLE = { code: "redis_unavailable" };
  let definitions: DefinitionCache;
  beforeEach(async () => {
    definitions = new DefinitionCache(100_000);
    definitions.add([definition("a")]);
    await log.append(submit("a"));
  });

  test("for a task between two attempts", async () => {
    const reader = {
      ...NO_READER,
      readAtIndex: () => Promise.reject(new RedisUnavailable("it is down")),
    };
    const node = { committed: 1, connected: false, definitions, reader };
    expect((await read({}, node)).status).toBe(TaskStatus.PENDING);
    definitions.markStarted("a");
    await expect(read({}, node)).rejects.toMatchObject(UNAVAILABLE);
  });

  test("if Redis is damaged", async () => {
    await log.reader.redis.del(log.keys.task("a"));
    await expect(read({}, { committed: 1, definitions })).rejects.toMatchObject(UNAVAILABLE);
  });

  test("until a rebuild has caught up", async () => {
    const watch = {
      appliedIndex: 1,
      highestIndex: 2,
      waitFor: (index: number) => Promise.resolve(index <= 1),
    };
    await expect(read({}, { committed: 2, definitions, watch })).rejects.toMatchObject(UNAVAILABLE);
  });
});

describe("a read of everything acknowledged", () => {
  function start() {
    let quorum = {
      resolve: (_index: LogIndex): void => undefined,
      reject: (_error: Error): void => undefined,
    };
    const confirmed = new Promise<LogIndex>((resolve, reject) => (quorum = { resolve, reject }));
    const query = vi.fn((index: number) => Promise.resolve(`as of ${index}`));
    const reads = readsOf({ committed: 3, appliedIndex: 4, raft: { readIndex: () => confirmed } });
    return { quorum, query, result: reads.readAcknowledged(query) };
  }

  test("queries Redis once, while the quorum confirms it", async () => {
    const { quorum, query, result } = start();
    await vi.waitFor(() => expect(query).toHaveBeenCalled());
    quorum.resolve(logIndex(3));
    expect(await result).toBe("as of 3");
    expect(query).toHaveBeenCalledOnce();
  });

  test("queries again if this node did not know of a commit", async () => {
    const { quorum, result } = start();
    quorum.resolve(logIndex(4));
    expect(await result).toBe("as of 4");
  });

  test("fails without a quorum, although Redis has responded", async () => {
    const { quorum, query, result } = start();
    await vi.waitFor(() => expect(query).toHaveBeenCalled());
    quorum.reject(new NodeStopped());
    await expect(result).rejects.toMatchObject({ code: "no_leader" });
  });
});

test("a count and a linearizable list each ask the quorum once", async () => {
  const readIndex = vi.fn(() => Promise.resolve(logIndex(0)));
  const reads = readsOf({ committed: 0, raft: { readIndex } });
  await reads.count({ ...CountTasksRequest.decode(Buffer.alloc(0)), action: TaskAction.CANCEL });
  await reads.list({ ...ListTasksRequest.decode(Buffer.alloc(0)), linearizable: true });
  expect(readIndex).toHaveBeenCalledTimes(2);
});

test("a task that has not reached Redis yet is not reported as missing", async () => {
  const result = read({}, { committed: 1 });
  await log.append(submit("a"));

  expect((await result).status).toBe(TaskStatus.PENDING);
});

test("a linearizable read at a node that is stopping can be retried elsewhere", async () => {
  const raft = { readIndex: () => Promise.reject(new NodeStopped()) };

  await expect(read({ linearizable: true }, { committed: 0, raft })).rejects.toMatchObject({
    code: "no_leader",
  });
});

const LIST_ALL = ListTasksRequest.decode(new Uint8Array());
const COUNT_CANCELLABLE = {
  ...CountTasksRequest.decode(new Uint8Array()),
  action: TaskAction.CANCEL,
};

test.each([
  ["page", async (reads: NodeTaskReads) => (await reads.list(LIST_ALL)).tasks.length],
  ["count", async (reads: NodeTaskReads) => (await reads.count(COUNT_CANCELLABLE)).count],
])("a %s waits briefly for Redis to catch up with the log", async (_, countTasks) => {
  const watch = new FakeAppliedWatch(0);
  const result = countTasks(readsOf({ committed: 1, watch }));
  await watch.waitForWaiter();
  await log.append(submit("a"));
  watch.publish(1);

  expect(await result).toBe(1);
});

test("a count that would omit acknowledged tasks is rejected", async () => {
  const reads = readsOf({ committed: 2, appliedIndex: 1 });

  await expect(reads.count(COUNT_CANCELLABLE)).rejects.toMatchObject({ code: "redis_unavailable" });
});

describe("a wait for a task that has finished in the log but not in Redis", () => {
  const finishedDefinitions = new DefinitionCache(1_000);
  finishedDefinitions.add([definition("a")]);
  finishedDefinitions.markFinished("a");
  const longWait = { waitMs: LONG_MS };
  const completeTask = async (): Promise<void> => {
    await log.append(assign(["a"]));
    await log.append(finish(completed("a", 2)));
  };

  test("returns once Redis has the result", async () => {
    await log.append(submit("a"));
    const redis = new FakeAppliedWatch(1);

    const result = read(longWait, { committed: 3, definitions: finishedDefinitions, watch: redis });
    await redis.waitForWaiter();
    await completeTask();
    redis.publish(3);

    expect((await result).status).toBe(TaskStatus.COMPLETED);
  });

  test("returns once Redis is available again", async () => {
    await log.append(submit("a"));
    await completeTask();
    let tries = 0;
    const reader: TaskReadsOptions["reader"] = {
      ...NO_READER,
      getTask: (id) => log.reader.getTask(id),
      readAtIndex: (index, readState) => {
        tries += 1;
        if (tries < 3) return Promise.reject(new RedisUnavailable(new Error("away")));
        return log.reader.readAtIndex(index, readState);
      },
    };

    const result = await read(longWait, { committed: 3, definitions: finishedDefinitions, reader });

    expect(result.status).toBe(TaskStatus.COMPLETED);
  });
});

describe("a wait for a running task", () => {
  const FINISH_INDEX = 3;
  let reads: number;
  let reader: TaskReadsOptions["reader"];
  let table: AssignmentTable;

  beforeEach(async () => {
    reads = 0;
    reader = {
      ...NO_READER,
      readAtIndex: (index, readState) => log.reader.readAtIndex(index, readState),
      getTask: (id) => {
        reads += 1;
        return log.reader.getTask(id);
      },
    };
    table = new AssignmentTable();
    await log.append(submit("a"));
    await log.append(assign(["a"]));
    table.apply(2, { atMs: AT_MS, commands: [{ kind: assign(["a"]) }] });
  });

  test("reads Redis once, when the log finishes the task", async () => {
    const feed = new TaskFeed();
    const watch = new FakeAppliedWatch(2);
    const result = read({ waitMs: LONG_MS }, { committed: 2, watch, reader, table, feed });
    const finishCommand = finish(completed("a", 2));
    await log.append(finishCommand);
    watch.publish(FINISH_INDEX);
    const batch = { atMs: AT_MS, commands: [{ kind: finishCommand }] };
    const changes = table.apply(FINISH_INDEX, batch);
    feed.onApplied({ index: FINISH_INDEX, term: 1, changes, changesSettings: false });

    expect((await result).status).toBe(TaskStatus.COMPLETED);
    expect(reads).toBe(1);
  });

  test("reads the task from Redis if this node's log is behind", async () => {
    await log.append(finish(completed("a", 2)));
    const result = await read(
      { waitMs: LONG_MS },
      { committed: 2, appliedIndex: FINISH_INDEX, reader, table },
    );

    expect(result.status).toBe(TaskStatus.COMPLETED);
  });
});

test("a cancelled call stops waiting for Redis", async () => {
  const caller = new AbortController();
  const aborted = new Promise<false>((resolve) =>
    caller.signal.addEventListener("abort", () => resolve(false)),
  );
  const waitFor = vi.fn<TaskReadsOptions["appliedWatch"]["waitFor"]>((_index, _ms, signal) =>
    signal === caller.signal
      ? aborted
      : Promise.reject(new Error("the wait did not receive the caller's signal")),
  );
  const watch = { appliedIndex: 1, highestIndex: 1, waitFor };
  const query = { ...EMPTY_REQUEST, id: "a", waitMs: LONG_MS, minIndex: 9 };

  const result = readsOf({ committed: 1, watch }).get(query, caller.signal);
  caller.abort();

  await expect(result).rejects.toMatchObject({ code: "redis_unavailable" });
  expect(waitFor).toHaveBeenCalled();
});

describe("if Redis is unavailable or lagging", () => {
  const definitions = new DefinitionCache(1_000);
  definitions.add([definition("a")]);

  test.each([{}, { minIndex: 2 }, { linearizable: true }])(
    "an unfinished task is read from the log: %o",
    async (query) => {
      const result = await read(query, {
        committed: 2,
        connected: false,
        definitions,
        appliedIndex: 0,
      });

      expect(result).toMatchObject({ id: "a", status: TaskStatus.PENDING });
    },
  );

  test("an unfinished task is also read from the log if Redis only lags", async () => {
    const result = await read({ minIndex: 2 }, { committed: 2, definitions, appliedIndex: 1 });

    expect(result).toMatchObject({ id: "a", status: TaskStatus.PENDING });
  });

  test("a list is rejected until a flushed Redis has been restored", async () => {
    const watch = { appliedIndex: 0, highestIndex: 2, waitFor: () => Promise.resolve(false) };
    const reads = readsOf({ committed: 3, watch });
    await log.append(submit("a"));

    await expect(reads.list(LIST_ALL)).rejects.toMatchObject({ code: "redis_unavailable" });

    await log.append(submit("b"));
    expect((await reads.list(LIST_ALL)).tasks).toHaveLength(2);
  });

  test("a timeout reports the requested index and the index that Redis has reached", async () => {
    const result = read({ minIndex: 99 }, { committed: 2, definitions });

    await expect(result).rejects.toMatchObject({
      code: "redis_unavailable",
      message: "Redis is unavailable or catching up: it has applied entry 2 of 99",
    });
  });
});
