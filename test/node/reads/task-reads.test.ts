// Tests a node's reads while Redis is unavailable, lagging or failing over. In a failover, connections switch
// to the new primary one at a time.
import { beforeEach, describe, expect, test, vi } from "vitest";
import { type Task, TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { CountTasksRequest, TaskAction } from "../../../src/gen/mesh/v1/task_selection.js";
import { GetTaskRequest, ListTasksRequest } from "../../../src/gen/mesh/v1/task_service.js";
import { TaskFeed } from "../../../src/node/reads/task-feed.js";
import { NodeTaskReads, type TaskReadsOptions } from "../../../src/node/reads/task-reads.js";
import { logIndex, NodeStopped } from "../../../src/raft/index.js";
import { AssignmentTable } from "../../../src/queue/state/assignment-table.js";
import { DefinitionCache } from "../../../src/queue/state/definition-cache.js";
import {
  type AppliedLog,
  AT_MS,
  assign,
  completed,
  definition,
  finish,
  submit,
} from "../../queue/redis/applied-log.js";
import { RedisUnavailable } from "../../../src/queue/redis/errors.js";
import { withFreshRedis } from "../../queue/redis/fresh-redis.js";

let log: AppliedLog;
withFreshRedis((_redis, fresh) => (log = fresh));

/** Longer than any test. */
const LONG_MS = 600_000;
const NOTHING_ASKED = GetTaskRequest.decode(new Uint8Array());

const unused = (): never => {
  throw new Error("unexpected call");
};

const NO_READER = {
  reflecting: unused,
  getTask: unused,
  list: unused,
  count: unused,
  deadLetterGroups: unused,
  getSteps: unused,
  family: { results: unused },
};

/** The state that a node has from its log and from Redis, apart from the read itself. */
interface Node {
  readonly committed: number;
  readonly connected?: boolean;
  readonly definitions?: DefinitionCache;
  /** The last applied index that Redis has published. */
  readonly applied?: number;
  /** Overrides `applied`. */
  readonly watch?: TaskReadsOptions["appliedWatch"];
  readonly reader?: TaskReadsOptions["reader"];
  /** The running tasks according to its log. */
  readonly table?: AssignmentTable;
  readonly feed?: TaskFeed;
  readonly raft?: TaskReadsOptions["raft"];
}

/** Fakes the applied-index notifications of a Redis that lags behind the log. */
class AppliedSoFar {
  #onReached: (() => void) | undefined;
  readonly furthest: number;
  constructor(public applied: number) {
    this.furthest = applied;
  }

  waitFor(index: number): Promise<boolean> {
    if (this.applied >= index) return Promise.resolve(true);
    return new Promise((resolve) => (this.#onReached = () => resolve(this.applied >= index)));
  }
  isAwaited(): Promise<void> {
    return vi.waitFor(() => expect(this.#onReached).toBeDefined());
  }
  hear(applied: number): void {
    this.applied = applied;
    this.#onReached?.();
  }
}

function readsOf({
  committed,
  connected = true,
  definitions = new DefinitionCache(1_000),
  applied = committed,
  watch = { applied, furthest: applied, waitFor: (index) => Promise.resolve(index <= applied) },
  reader = connected ? log.reader : NO_READER,
  table = new AssignmentTable(),
  feed = new TaskFeed(),
  raft = { readIndex: () => Promise.resolve(logIndex(committed)) },
}: Node): NodeTaskReads {
  return new NodeTaskReads({
    raft,
    machine: { appliedIndex: committed, definitions, table },
    reader,
    logs: { read: unused },
    logWriter: { append: unused },
    appliedWatch: watch,
    redisConnected: () => connected,
    feed,
    events: { watch: unused },
    maxWaitMs: LONG_MS,
    now: Date.now,
  });
}

function read(asked: Partial<GetTaskRequest>, node: Node): Promise<Task> {
  const request = { ...NOTHING_ASKED, id: "a", ...asked };
  return readsOf(node).get(request, new AbortController().signal);
}

test.each([{ minIndex: 3 }, { linearizable: true }])(
  "a read that must reflect an entry waits for the server that it reads from: %o",
  async (asked) => {
    await log.append(submit("a"));

    const told = read(asked, { committed: 3 });
    await log.append(assign(["a"]));
    await log.append(finish(completed("a", 2)));

    expect((await told).status).toBe(TaskStatus.COMPLETED);
  },
);

test("a task that has not reached Redis yet is not reported as missing", async () => {
  const told = read({}, { committed: 1 });
  await log.append(submit("a"));

  expect((await told).status).toBe(TaskStatus.PENDING);
});

test("a linearizable read at a node that is stopping can be retried elsewhere", async () => {
  const raft = { readIndex: () => Promise.reject(new NodeStopped()) };

  await expect(read({ linearizable: true }, { committed: 0, raft })).rejects.toMatchObject({
    code: "no_leader",
  });
});

const EVERY_TASK = ListTasksRequest.decode(new Uint8Array());
const TO_CANCEL = { ...CountTasksRequest.decode(new Uint8Array()), action: TaskAction.CANCEL };

test.each([
  ["page", async (reads: NodeTaskReads) => (await reads.list(EVERY_TASK)).tasks.length],
  ["count", async (reads: NodeTaskReads) => (await reads.count(TO_CANCEL)).count],
])("a %s waits briefly for Redis to catch up with the log", async (_, tasksOf) => {
  const watch = new AppliedSoFar(0);
  const told = tasksOf(readsOf({ committed: 1, watch }));
  await watch.isAwaited();
  await log.append(submit("a"));
  watch.hear(1);

  expect(await told).toBe(1);
});

test("a count that would omit acknowledged tasks is rejected", async () => {
  const reads = readsOf({ committed: 2, applied: 1 });

  await expect(reads.count(TO_CANCEL)).rejects.toMatchObject({ code: "redis_unavailable" });
});

describe("a wait for a task that has finished in the log but not in Redis", () => {
  const ended = new DefinitionCache(1_000);
  ended.add([definition("a")]);
  ended.markEnded("a");
  const waits = { waitMs: LONG_MS };
  const settle = async (): Promise<void> => {
    await log.append(assign(["a"]));
    await log.append(finish(completed("a", 2)));
  };

  test("returns once Redis has the result", async () => {
    await log.append(submit("a"));
    const redis = new AppliedSoFar(1);

    const told = read(waits, { committed: 3, definitions: ended, watch: redis });
    await redis.isAwaited();
    await settle();
    redis.hear(3);

    expect((await told).status).toBe(TaskStatus.COMPLETED);
  });

  test("returns once Redis is available again", async () => {
    await log.append(submit("a"));
    await settle();
    let tries = 0;
    const reader: TaskReadsOptions["reader"] = {
      ...NO_READER,
      getTask: (id) => log.reader.getTask(id),
      reflecting: (index, see) => {
        tries += 1;
        if (tries < 3) return Promise.reject(new RedisUnavailable(new Error("away")));
        return log.reader.reflecting(index, see);
      },
    };

    const told = await read(waits, { committed: 3, definitions: ended, reader });

    expect(told.status).toBe(TaskStatus.COMPLETED);
  });
});

describe("a wait for a running task", () => {
  const END = 3;
  let reads: number;
  let reader: TaskReadsOptions["reader"];
  let table: AssignmentTable;

  beforeEach(async () => {
    reads = 0;
    reader = {
      ...NO_READER,
      reflecting: (index, see) => log.reader.reflecting(index, see),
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
    const watch = new AppliedSoFar(2);
    const told = read({ waitMs: LONG_MS }, { committed: 2, watch, reader, table, feed });
    const ends = finish(completed("a", 2));
    await log.append(ends);
    watch.hear(END);
    const batch = { atMs: AT_MS, commands: [{ kind: ends }] };
    const changes = table.apply(END, batch);
    feed.applied({ index: END, term: 1, changes, changesSettings: false });

    expect((await told).status).toBe(TaskStatus.COMPLETED);
    expect(reads).toBe(1);
  });

  test("reads the task from Redis if this node's log is behind", async () => {
    await log.append(finish(completed("a", 2)));
    const told = await read({ waitMs: LONG_MS }, { committed: 2, applied: END, reader, table });

    expect(told.status).toBe(TaskStatus.COMPLETED);
  });
});

test("a cancelled call stops waiting for Redis", async () => {
  const caller = new AbortController();
  const gone = new Promise<false>((resolve) =>
    caller.signal.addEventListener("abort", () => resolve(false)),
  );
  const waitFor = vi.fn<TaskReadsOptions["appliedWatch"]["waitFor"]>((_index, _ms, signal) =>
    signal === caller.signal ? gone : Promise.reject(new Error("the wait did not receive the caller's signal")),
  );
  const watch = { applied: 1, furthest: 1, waitFor };
  const asked = { ...NOTHING_ASKED, id: "a", waitMs: LONG_MS, minIndex: 9 };

  const told = readsOf({ committed: 1, watch }).get(asked, caller.signal);
  caller.abort();

  await expect(told).rejects.toMatchObject({ code: "redis_unavailable" });
  expect(waitFor).toHaveBeenCalled();
});

describe("if Redis is unavailable or lagging", () => {
  const definitions = new DefinitionCache(1_000);
  definitions.add([definition("a")]);

  test.each([{}, { minIndex: 2 }, { linearizable: true }])(
    "an unfinished task is read from the log: %o",
    async (asked) => {
      const told = await read(asked, { committed: 2, connected: false, definitions, applied: 0 });

      expect(told).toMatchObject({ id: "a", status: TaskStatus.PENDING });
    },
  );

  test("an unfinished task is also read from the log if Redis only lags", async () => {
    const told = await read({ minIndex: 2 }, { committed: 2, definitions, applied: 1 });

    expect(told).toMatchObject({ id: "a", status: TaskStatus.PENDING });
  });

  test("a list is rejected until a flushed Redis has been restored", async () => {
    const watch = { applied: 0, furthest: 2, waitFor: () => Promise.resolve(false) };
    const reads = readsOf({ committed: 3, watch });
    await log.append(submit("a"));

    await expect(reads.list(EVERY_TASK)).rejects.toMatchObject({ code: "redis_unavailable" });

    await log.append(submit("b"));
    expect((await reads.list(EVERY_TASK)).tasks).toHaveLength(2);
  });

  test("a timeout reports the requested index and the index that Redis has reached", async () => {
    const told = read({ minIndex: 99 }, { committed: 2, definitions });

    await expect(told).rejects.toMatchObject({
      code: "redis_unavailable",
      message: "Redis reflects entry 2 of the log and has not reached 99 yet",
    });
  });
});
