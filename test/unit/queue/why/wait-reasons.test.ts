// Tests that a waiting task reports every reason that applies, with its details, and no other reason.
import { describe, expect, test } from "vitest";
import { AttemptOutcome, Task, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { leastLoadedPolicy } from "../../../../src/queue/balancing/policies.js";
import { QueueGates } from "../../../../src/queue/controls/queue-gates.js";
import type { SyncState } from "../../../../src/queue/leader/redis-pipeline/redis-sync.js";
import { WaitReasons, type WaitContext } from "../../../../src/queue/why/wait-reasons.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { NOW_MS, workerHello } from "../../../support/queue-fixtures.js";

const IN_SYNC: WaitContext = { appliedIndex: 9, redisIndex: 9, ahead: 0 };
const REDIS_UNAVAILABLE: SyncState = { kind: "waiting", reason: "connection refused" };

function createFixture() {
  const gates = new QueueGates();
  const workers = new WorkerDirectory(1_000, 0, 500);
  const view = {
    inMemory: true,
    claimedAt: undefined as number | undefined,
    state: { kind: "in-sync" } as SyncState,
    isBacklogLoaded: true,
  };
  const waitReasons = new WaitReasons({
    gates,
    workers,
    policy: leastLoadedPolicy(),
    isInMemory: () => view.inMemory,
    claimedAt: () => view.claimedAt,
    redis: () => view,
    now: () => NOW_MS,
  });
  const attach = (id: string, overrides: Parameters<typeof workerHello>[1] = {}, running = 0) => {
    workers.attach(workerHello(id, overrides), running, 0);
    workers.recordGrant(id, 0);
  };
  const reasonsOf = (task: Partial<Task> = {}, position = IN_SYNC) =>
    waitReasons.of(waitingTask(task), position);
  const codes = (...args: Parameters<typeof reasonsOf>) =>
    reasonsOf(...args).map(({ code }) => code);
  const onlyReason = (task: Partial<Task> = {}, position = IN_SYNC) => {
    const [first, ...others] = reasonsOf(task, position);
    expect(others).toEqual([]);
    return first;
  };
  return { gates, workers, view, attach, reasonsOf, codes, onlyReason };
}

function waitingTask(overrides: Partial<Task>): Task {
  const blank = Task.decode(new Uint8Array());
  const defaults = { id: "a", type: "process", queue: "default", status: TaskStatus.PENDING };
  return { ...blank, ...defaults, runAtMs: NOW_MS, ...overrides };
}

const limits = (overrides: object) => ({
  concurrency: 0,
  rate: undefined,
  weight: 1,
  ...overrides,
});

describe("a pending task", () => {
  test("is next if nothing blocks it", () => {
    const { attach, codes } = createFixture();
    attach("n1");

    expect(codes()).toEqual(["next"]);
  });

  test("reports its queue's pause, concurrency limit and rate limit together", () => {
    const { attach, gates, codes, onlyReason } = createFixture();
    attach("n1");
    const rate = { count: 1, perMs: 60_000, burst: 1 };
    gates.configure(
      {
        name: "default",
        paused: true,
        limits: limits({ concurrency: 1, rate }),
        configured: undefined,
      },
      1,
    );
    gates.recordStart({ queue: "default", type: "process" }, NOW_MS);

    expect(codes()).toEqual(["queue_paused", "queue_concurrency", "queue_rate"]);
    expect(codes({ queue: "other" })).toEqual(["next"]);
    gates.configure(
      { name: "default", paused: false, limits: limits({ rate }), configured: undefined },
      1,
    );
    expect(onlyReason()).toMatchObject({ code: "queue_rate", atMs: NOW_MS + 60_000 });
    gates.configure(
      { name: "default", paused: false, limits: limits({ concurrency: 1 }), configured: undefined },
      1,
    );
    expect(onlyReason()).toMatchObject({ code: "queue_concurrency", count: 1, limit: 1 });
  });

  test("reports that no active node handles its type, with the state of the inactive ones", () => {
    const { attach, workers, onlyReason } = createFixture();
    attach("n1");
    attach("n2", { types: ["mail"] });
    attach("n3", { types: ["mail"] });
    workers.drain("n2");
    workers.detach("n3");

    expect(onlyReason({ type: "mail" })).toMatchObject({
      code: "no_node_with_type",
      message: 'no active worker handles the type "mail" (n2 is draining, n3 is lost)',
      nodes: [
        { id: "n2", state: "draining" },
        { id: "n3", state: "lost" },
      ],
    });
  });

  test("reports which labels each node lacks", () => {
    const { attach, onlyReason } = createFixture();
    attach("n1", { labels: ["eu"] });
    attach("n2", { labels: ["gpu"] });

    expect(onlyReason({ requires: ["gpu", "arm"] })).toMatchObject({
      code: "no_node_with_labels",
      message: 'no active worker that handles "process" has the label arm',
      missingLabels: ["arm"],
    });
    // given each label is on some node, but no node has both
    expect(onlyReason({ requires: ["gpu", "eu"] })).toMatchObject({
      code: "no_node_with_labels",
      message:
        'no active worker that handles "process" has all of its labels: n1 lacks gpu, n2 lacks eu',
      missingLabels: [],
      nodes: [
        { id: "n1", missingLabels: ["gpu"] },
        { id: "n2", missingLabels: ["eu"] },
      ],
    });
  });

  test("reports that the eligible nodes are full, even if others have free slots", () => {
    const { attach, onlyReason } = createFixture();
    attach("n1", { labels: ["gpu"], concurrency: 2 }, 2);
    attach("n2");

    expect(onlyReason({ requires: ["gpu"] })).toMatchObject({
      code: "no_free_slot",
      message: "no eligible worker has a free slot: n1 (2 of 2 slots taken)",
      nodes: [{ id: "n1", running: 2, concurrency: 2, freeSlots: 0 }],
    });
  });

  test("waits for Redis only if it is not in memory", () => {
    const { attach, view, codes, onlyReason } = createFixture();
    attach("n1");
    view.state = REDIS_UNAVAILABLE;
    const behind = { ...IN_SYNC, redisIndex: 4 };
    expect(codes({}, behind)).toEqual(["next"]);

    view.inMemory = false;
    expect(onlyReason({}, behind)).toMatchObject({
      code: "redis_behind",
      message:
        "it must be loaded from Redis, which is behind the log (connection refused): Redis has applied entry 4 of 9",
      count: 4,
      limit: 9,
    });
    view.state = { kind: "in-sync" };
    expect(codes({}, behind)).toEqual(["redis_behind"]);
    expect(codes()).toEqual(["next"]);
    view.isBacklogLoaded = false;
    expect(codes()).toEqual(["redis_behind"]);
  });

  test("reports how many tasks are ahead of it", () => {
    const { attach, gates, reasonsOf, codes } = createFixture();
    attach("n1");
    const position = { ...IN_SYNC, ahead: 12 };

    expect(codes({}, position)).toEqual(["next", "tasks_ahead"]);
    gates.configure({ name: "default", paused: true, limits: undefined, configured: undefined }, 1);
    expect(reasonsOf({}, position)).toMatchObject([
      { code: "queue_paused" },
      { code: "tasks_ahead", count: 12 },
    ]);
  });

  test("that is being assigned reports only the index of that entry", () => {
    const { gates, view, onlyReason } = createFixture();
    gates.configure({ name: "default", paused: true, limits: undefined, configured: undefined }, 1);
    view.claimedAt = 10;

    expect(onlyReason()).toMatchObject({ code: "being_assigned", index: 10 });
  });
});

describe("a scheduled task", () => {
  const scheduled = { status: TaskStatus.SCHEDULED };

  test("waits for its run time", () => {
    const { onlyReason } = createFixture();

    expect(onlyReason({ ...scheduled, runAtMs: NOW_MS + 5 })).toMatchObject({
      code: "delayed",
      atMs: NOW_MS + 5,
    });
  });

  test("waits for its backoff to pass", () => {
    const { onlyReason } = createFixture();
    const attempt = { attempt: 1, workerId: "n1", fence: 3, startedAtMs: 1, finishedAtMs: 2 };
    const outcome = AttemptOutcome.FAILED;
    const history = [{ ...attempt, outcome, error: "it broke", endedIndex: 4, stack: "" }];

    expect(onlyReason({ ...scheduled, runAtMs: NOW_MS + 5, history })).toMatchObject({
      code: "retry_backoff",
      atMs: NOW_MS + 5,
      index: 4,
    });
  });

  test("names a full Redis as the cause of its delay", () => {
    const attempt = { attempt: 1, workerId: "n1", fence: 3, startedAtMs: 1, finishedAtMs: 2 };
    const outcome = AttemptOutcome.HANDED_BACK;
    const history = [{ ...attempt, outcome, error: "Redis is full", endedIndex: 4, stack: "" }];
    const task = { ...scheduled, runAtMs: NOW_MS + 5, history };

    expect(createFixture().onlyReason(task)?.message).toContain("Redis was too full");
  });

  test("waits for both its dependencies and its run time", () => {
    const { codes, onlyReason } = createFixture();

    expect(onlyReason({ ...scheduled, waitsFor: ["b", "c"] })).toMatchObject({
      code: "waiting_for_tasks",
      taskIds: ["b", "c"],
    });
    expect(codes({ ...scheduled, waitsFor: ["b"], runAtMs: NOW_MS + 5 })).toEqual([
      "waiting_for_tasks",
      "delayed",
    ]);
  });

  test("that is due waits to be promoted, or for Redis", () => {
    const { codes, view } = createFixture();
    view.inMemory = false;
    expect(codes(scheduled)).toEqual(["due"]);

    view.state = REDIS_UNAVAILABLE;
    expect(codes(scheduled)).toEqual(["redis_behind"]);
  });
});

test.each([
  [{ events: ["approval"] }, { waiting_for_event: /the event "approval"$/ }],
  [{ sleeps: ["nap"], wakeAtMs: NOW_MS + 1 }, { sleeping: /"nap" and resumes by \d{4}-/ }],
  [
    { events: ["a", "b"], children: true },
    { waiting_for_event: /events "a", "b"/, waiting_for_children: /4 of 10 unfinished/ },
  ],
  [{ children: true, descendants: true }, { waiting_for_descendants: /all their descendants/ }],
  [{ retries: ["charge"], wakeAtMs: NOW_MS + 1 }, { sleeping: /to retry the step "charge"/ }],
  [{ wakeAtMs: NOW_MS + 1 }, { snoozed: /resumes by/ }],
  [{ sleeps: ["nap"], wakeAtMs: NOW_MS }, { due: /is due/ }],
])("a suspended task reports what it waits for: %j", (waits, expected) => {
  const reasons = createFixture().reasonsOf({
    status: TaskStatus.SCHEDULED,
    suspension: { sleeps: [], events: [], retries: [], children: false, ...waits },
    children: { total: 10, completed: 3, dead: 2, cancelled: 1 },
  });

  expect(reasons).toMatchObject(
    Object.entries(expected).map(([code, pattern]) => ({
      code,
      message: expect.stringMatching(pattern) as unknown,
    })),
  );
});
