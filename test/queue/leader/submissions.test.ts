// Tests that a duplicate submission creates one task, whether it is concurrent, in the same request or sent
// later.
import { ulid } from "ulid";
import { describe, expect, test } from "vitest";
import type { Task, TaskDefinition } from "../../../src/gen/mesh/v1/task.js";
import type { SubmitTaskRequest, SubmitTaskResult } from "../../../src/gen/mesh/v1/task_service.js";
import { AssignmentTable } from "../../../src/queue/state/assignment-table.js";
import { UniqueKeyOutcomes } from "../../../src/queue/leader/unique-key-outcomes.js";
import { DefinitionCache } from "../../../src/queue/state/definition-cache.js";
import { QueueError } from "../../../src/contract/errors.js";
import { RedisUnavailable } from "../../../src/queue/redis/errors.js";
import { FlowController } from "../../../src/queue/leader/flow-controller.js";
import { Submissions } from "../../../src/queue/leader/submissions.js";
import { taskFromLog } from "../../../src/queue/task/task-from-log.js";
import {
  BACKOFF,
  NOW_MS,
  submission,
  taskDefinition,
  turns,
} from "../../support/queue-fixtures.js";

function leader() {
  const proposed: string[] = [];
  const redis = {
    ids: new Set<string>(),
    keys: new Map<string, string>(),
    down: false,
    caughtUp: Promise.resolve(),
    task: undefined as Task | undefined,
    /** Called when the leader waits for Redis to reach an index. */
    onReached: (): boolean => true,
  };
  const inMemory = new Set<string>();
  const definitions = new DefinitionCache(1_000_000);
  const open: (() => void)[] = [];
  const applied = { index: 0 };
  const failures: (() => void)[] = [];
  let isClosed = false;
  const submissions = new Submissions({
    proposer: {
      get isClosed() {
        return isClosed;
      },
      lastExpiry: undefined,
      lastIndex: 0,
      submit: (tasks: readonly TaskDefinition[]) => {
        proposed.push(...tasks.map(({ id }) => id));
        return new Promise((resolve, reject) => {
          open.push(() => {
            definitions.add(tasks);
            applied.index = 7;
            resolve(7);
          });
          failures.push(() => {
            isClosed = true;
            reject(new QueueError("outcome_unknown", "lost"));
          });
        });
      },
    },
    flowControl: new FlowController({ monotonicMs: () => 0, redisLagMs: () => 0 }),
    admission: { admitSubmission: () => undefined },
    table: new AssignmentTable(),
    committedLog: { appliedIndex: () => applied.index },
    definitions,
    uniqueKeyOutcomes: new UniqueKeyOutcomes(),
    reader: {
      holders: () => Promise.resolve(new Map()),
      newestWithKey: () => Promise.resolve(new Map()),
      reflecting: (_index, read) => read(),
      getTask: () => Promise.resolve(redis.task),
      existing: async (ids) => {
        await turns(1);
        return new Set(ids.filter((id) => redis.ids.has(id)));
      },
      idempotent: async (keys) => {
        await turns(1);
        return new Map([...redis.keys].filter(([key]) => keys.includes(key)));
      },
    },
    defaults: { maxAttempts: 3, backoff: BACKOFF, maxDataBytes: 1_000 },
    now: () => NOW_MS,
    types: {
      waitForWorkers: () => Promise.resolve(),
      accepts: (type) => type === "process",
      rejectionMessage: (type) => `no active worker handles type "${type}"`,
    },
    speculativeState: { isInMemory: (id) => inMemory.has(id) },
    progress: {
      caughtUp: () => redis.caughtUp,
      reached: () => Promise.resolve(redis.onReached()),
      readableIndex: () => {
        if (redis.down) throw new RedisUnavailable(new Error("down"));
        return 0;
      },
    },
    toRejection: (error) => ({
      outcome: { $case: "refused", value: { code: (error as QueueError).code } as never },
    }),
  });
  const submit = (items: SubmitTaskRequest[], resend = false): Promise<string[]> =>
    submissions.submit({ items, resend }).then((results) => results.map(summaryOf));
  /** Returns each receipt's index, or undefined for a rejected item. */
  const receipts = (items: SubmitTaskRequest[]): Promise<(number | undefined)[]> =>
    submissions
      .submit({ items, resend: false })
      .then((results) => results.map(({ outcome }) => receiptOf(outcome)));
  const commit = async (): Promise<void> => {
    await turns();
    for (const one of open.splice(0)) one();
    await turns();
  };
  return {
    submissions,
    submit,
    receipts,
    applied,
    commit,
    proposed,
    redis,
    inMemory,
    failures,
    definitions,
  };
}

function summaryOf({ outcome }: SubmitTaskResult): string {
  if (outcome === undefined || outcome.$case === "like") return "nothing";
  if (outcome.$case === "refused") return `rejected ${outcome.value.code}`;
  return `${outcome.value.created ? "created" : "known"} ${outcome.value.task?.id ?? ""}`;
}

function receiptOf(outcome: SubmitTaskResult["outcome"]): number | undefined {
  return outcome?.$case === "submitted" ? outcome.value.index : undefined;
}

const [A, B] = [ulid(1), ulid(2)];

describe("a submission that is sent twice", () => {
  test("by an old parent is rejected while Redis is unavailable, so that no child runs again", async () => {
    const { submit, redis, proposed } = leader();
    redis.down = true;

    expect(await submit([submission({ id: B, parent: A })], true)).toEqual([
      "rejected redis_unavailable",
    ]);
    expect(proposed).toEqual([]);
  });

  test("concurrently is proposed once, and both callers get the same task", async () => {
    const { submit, commit, proposed } = leader();
    const calls = [submit([submission({ id: A })]), submit([submission({ id: A })])];
    await commit();

    expect(await Promise.all(calls)).toEqual([[`created ${A}`], [`known ${A}`]]);
    expect(proposed).toEqual([A]);
  });

  test("in one request is proposed once, by id and by key", async () => {
    const { submit, commit, proposed } = leader();
    const call = submit([
      submission({ id: A, idempotencyKey: "k" }),
      submission({ id: A }),
      submission({ id: B, idempotencyKey: "k" }),
    ]);
    await commit();

    expect(await call).toEqual([`created ${A}`, `known ${A}`, `known ${A}`]);
    expect(proposed).toEqual([A]);
  });

  test("later is recognized, by id and by key", async () => {
    const { submit, commit, proposed } = leader();
    const first = submit([submission({ id: A, idempotencyKey: "k" })]);
    await commit();
    await first;

    expect(await submit([submission({ id: A })])).toEqual([`known ${A}`]);
    expect(await submit([submission({ id: B, idempotencyKey: "k" })])).toEqual([`known ${A}`]);
    expect(proposed).toEqual([A]);
  });

  test("returns an index at which the first one is committed", async () => {
    const { receipts, commit, applied } = leader();
    const calls = [
      receipts([submission({ id: A, idempotencyKey: "k" })]),
      receipts([submission({ id: B, idempotencyKey: "k" })]),
    ];
    await commit();
    expect(await Promise.all(calls)).toEqual([[7], [7]]);

    // The log has advanced since.
    applied.index = 12;
    expect(await receipts([submission({ id: B, idempotencyKey: "k" })])).toEqual([12]);
    expect(await receipts([submission({ id: A })])).toEqual([12]);
  });

  test("to a leader with an empty cache is found in Redis, by key or as a resend", async () => {
    const { submit, proposed, redis } = leader();
    redis.ids.add(A);
    redis.keys.set("k", A);

    expect(await submit([submission({ id: A })], true)).toEqual(["rejected gone"]);
    expect(await submit([submission({ id: B, idempotencyKey: "k" })])).toEqual(["rejected gone"]);
    expect(proposed).toEqual([]);
  });

  test("while it runs is never proposed, even with Redis down and its definition evicted", async () => {
    const { submit, proposed, redis, inMemory } = leader();
    redis.down = true;
    inMemory.add(A);

    await submit([submission({ id: A })], true);

    expect(proposed).toEqual([]);
  });

  test("fails for every caller if the first one's outcome is unknown", async () => {
    const { submit, failures } = leader();
    const first = submit([submission({ id: A })]);
    const second = submit([submission({ id: A })]);
    await turns();

    for (const fail of failures) fail();

    await expect(first).rejects.toMatchObject({ code: "outcome_unknown" });
    await expect(second).rejects.toMatchObject({ code: "outcome_unknown" });
  });

  test("to a new leader waits until its key can be looked up", async () => {
    const { submit, commit, redis } = leader();
    redis.down = true;
    redis.caughtUp = turns().then(() => void (redis.down = false));
    const results = submit([submission({ id: A, idempotencyKey: "k" })], true);

    await redis.caughtUp;
    await commit();

    expect(await results).toEqual([`created ${A}`]);
  });
});

test("a resend gets its response from the log, even after its task has finished", async () => {
  const { submissions, submit, commit, definitions } = leader();
  const items = [submission({ id: A })];
  await Promise.all([submit(items), commit()]);
  definitions.markEnded(A);

  const results = await submissions.submit({ items, resend: true, brief: true });

  expect(results.map(summaryOf)).toEqual([`known ${A}`]);
});

describe("a request with several items", () => {
  const many = (count: number, from = 0) =>
    Array.from({ length: count }, (_, at) => submission({ id: ulid(from + at + 1) }));

  test("is proposed in slices, in order and before the sender's next request", async () => {
    const { submit, commit, proposed } = leader();
    const [large, small] = [many(1_000), many(1, 1_000)];
    const calls = Promise.all([submit(large, true), submit(small, true)]);

    await turns();
    expect(proposed).toHaveLength(128);
    while (proposed.length < 1_001) await commit();
    await commit();

    expect(proposed).toEqual([...large, ...small].map(({ id }) => id));
    expect((await calls).flat()).toEqual(proposed.map((id) => `created ${id}`));
  });

  test("has an unknown outcome if the term ends between its slices", async () => {
    const { submit, failures } = leader();
    const call = submit(many(1_000));
    await turns();
    failures[0]?.();
    await expect(call).rejects.toMatchObject({ code: "outcome_unknown" });
  });

  test("accepts the valid items and rejects the invalid ones, in order", async () => {
    const { submit, commit } = leader();
    const call = submit([
      submission({ id: A, priority: 99 }),
      submission({ id: B }),
      submission({ type: "nobody" }),
    ]);
    await commit();

    expect(await call).toEqual(["rejected invalid_field", `created ${B}`, "rejected unknown_type"]);
  });

  test("rejects only the keyed items while Redis is unavailable", async () => {
    const { submit, commit, redis, proposed } = leader();
    redis.down = true;
    const call = submit([submission({ id: A, idempotencyKey: "k" }), submission({ id: B })]);
    await commit();

    expect(await call).toEqual(["rejected redis_unavailable", `created ${B}`]);
    expect(proposed).toEqual([B]);
  });
});

describe("a key whose task has finished in the log", () => {
  async function ended() {
    const fixture = leader();
    const first = fixture.submit([submission({ id: A, idempotencyKey: "k" })]);
    await fixture.commit();
    await first;
    fixture.definitions.markEnded(A);
    return {
      ...fixture,
      again: () => fixture.submit([submission({ id: B, idempotencyKey: "k" })]),
    };
  }

  test("is not treated as removed before Redis has applied its submission", async () => {
    const { redis, again } = await ended();
    redis.onReached = () => {
      redis.task = { ...taskFromLog(taskDefinition(A), undefined, NOW_MS) };
      return true;
    };

    expect(await again()).toEqual([`known ${A}`]);
  });

  test("is rejected as gone if Redis has caught up and does not have the task", async () => {
    const { again } = await ended();

    expect(await again()).toEqual(["rejected gone"]);
  });

  test("returns redis_unavailable if Redis does not catch up", async () => {
    const { redis, again } = await ended();
    redis.onReached = () => false;

    expect(await again()).toEqual(["rejected redis_unavailable"]);
  });
});

test.each([
  [false, `created ${B}`],
  [true, "rejected redis_unavailable"],
])("a dependency that may be removed needs Redis (removal: %s)", async (hasRemoval, expected) => {
  const { submit, commit, redis, definitions } = leader();
  definitions.add([taskDefinition(A)]);
  definitions.markEnded(A);
  if (hasRemoval) definitions.markRemoval();
  redis.down = true;

  const results = submit([submission({ id: B, after: [A] })]);
  await commit();

  expect(await results).toEqual([expected]);
});
