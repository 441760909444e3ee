// Tests that a duplicate submission creates one task, whether it is concurrent, in the same request or sent
// later.
import { ulid } from "ulid";
import { describe, expect, test } from "vitest";
import type { Task, TaskDefinition } from "../../../../src/gen/mesh/v1/task.js";
import type {
  SubmitTaskRequest,
  SubmitTaskResult,
} from "../../../../src/gen/mesh/v1/task_service.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import { QueueTable } from "../../../../src/queue/state/queue-table.js";
import { Verdicts } from "../../../../src/queue/leader/redis-pipeline/verdicts.js";
import { DefinitionCache } from "../../../../src/queue/state/definition-cache.js";
import { QueueError } from "../../../../src/contract/errors.js";
import { RedisUnavailable } from "../../../../src/queue/redis/errors.js";
import { resendKeys } from "../../../../src/queue/redis/keys.js";
import { FlowController } from "../../../../src/queue/leader/requests/flow-controller.js";
import { Submissions } from "../../../../src/queue/leader/requests/submissions.js";
import { taskFromLog } from "../../../../src/queue/task/task-from-log.js";
import {
  BACKOFF,
  NOW_MS,
  submission,
  taskDefinition,
  turns,
} from "../../../support/queue-fixtures.js";

function createFixture() {
  const proposed: string[] = [];
  const redis = {
    ids: new Set<string>(),
    keys: new Map<string, string>(),
    down: false,
    /** The task that has every unique key. */
    holderId: undefined as string | undefined,
    failsIdLookup: false,
    caughtUp: Promise.resolve(),
    task: undefined as Task | undefined,
    /** Called when the leader waits for Redis to reach an index. */
    onReached: (): boolean => true,
  };
  const inMemory = new Set<string>();
  const definitions = new DefinitionCache(1_000_000);
  const pendingCommits: (() => void)[] = [];
  const applied = { index: 0 };
  const failProposals: (() => void)[] = [];
  let isClosed = false;
  const submissions = new Submissions({
    queues: new QueueTable(),
    proposer: {
      get isClosed() {
        return isClosed;
      },
      lastExpiry: undefined,
      lastIndex: 0,
      submit: (tasks: readonly TaskDefinition[]) => {
        proposed.push(...tasks.map(({ id }) => id));
        return new Promise((resolve, reject) => {
          pendingCommits.push(() => {
            definitions.add(tasks);
            applied.index = 7;
            resolve(7);
          });
          failProposals.push(() => {
            isClosed = true;
            reject(new QueueError("outcome_unknown", "lost"));
          });
        });
      },
    },
    flowControl: new FlowController({ monotonicMs: () => 0, redisLagMs: () => 0 }),
    declarations: { withDefaults: (request) => request },
    onAccepted: () => undefined,
    admission: { admitWrite: () => undefined },
    table: new AssignmentTable(),
    committedLog: { appliedIndex: () => applied.index },
    definitions,
    verdicts: new Verdicts(() => Promise.resolve(false)),
    reader: {
      uniqueKeyOwners: (keys) => {
        const { holderId } = redis;
        return Promise.resolve(
          new Map(holderId === undefined ? [] : keys.map((key) => [key, holderId])),
        );
      },
      newestWithKey: () => Promise.resolve(new Map()),
      readAtIndex: (_index, read) => read(),
      getTask: () => Promise.resolve(redis.task),
      existing: async (ids) => {
        await turns(1);
        if (redis.failsIdLookup) throw new RedisUnavailable(new Error("timeout"));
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
    for (const one of pendingCommits.splice(0)) one();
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
    failProposals,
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
  test.each([{ uniqueKey: "k" }, { idempotencyKey: "k" }])(
    "does not resolve to a later task with %o if only the ID lookup fails",
    async (key) => {
      const { submit, redis, proposed } = createFixture();
      redis.ids.add(A);
      redis.keys.set("k", B);
      redis.holderId = B;
      redis.task = { ...taskFromLog(taskDefinition(B), undefined, NOW_MS) };
      redis.failsIdLookup = true;

      expect(await submit([submission({ id: A, ...key })], true)).toEqual([
        "rejected redis_unavailable",
      ]);
      expect(proposed).toEqual([]);
    },
  );

  test("by an old parent is rejected while Redis is unavailable, so that no child runs again", async () => {
    const { submit, redis, proposed } = createFixture();
    redis.down = true;

    expect(await submit([submission({ id: B, parent: A })], true)).toEqual([
      "rejected redis_unavailable",
    ]);
    expect(proposed).toEqual([]);
  });

  test("while Redis is unavailable is rejected only if the cache may have evicted its first try", async () => {
    const { submit, commit, redis, definitions } = createFixture();
    const [evicted, later] = [ulid(NOW_MS - 2), ulid(NOW_MS)];
    definitions.add([
      taskDefinition(evicted, { createdAtMs: NOW_MS - 1, data: "1".repeat(2_000_000) }),
    ]);
    redis.down = true;

    const results = submit([submission({ id: evicted }), submission({ id: later })], true);
    await commit();

    expect(await results).toEqual(["rejected redis_unavailable", `created ${later}`]);
  });

  test("concurrently is proposed once, and both callers get the same task", async () => {
    const { submit, commit, proposed } = createFixture();
    const calls = [submit([submission({ id: A })]), submit([submission({ id: A })])];
    await commit();

    expect(await Promise.all(calls)).toEqual([[`created ${A}`], [`known ${A}`]]);
    expect(proposed).toEqual([A]);
  });

  test("in one request is proposed once, by id and by key", async () => {
    const { submit, commit, proposed } = createFixture();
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
    const { submit, commit, proposed } = createFixture();
    const first = submit([submission({ id: A, idempotencyKey: "k" })]);
    await commit();
    await first;

    expect(await submit([submission({ id: A })])).toEqual([`known ${A}`]);
    expect(await submit([submission({ id: B, idempotencyKey: "k" })])).toEqual([`known ${A}`]);
    expect(proposed).toEqual([A]);
  });

  test("returns an index at which the first one is committed", async () => {
    const { receipts, commit, applied } = createFixture();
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
    const { submit, proposed, redis } = createFixture();
    redis.ids.add(A);
    redis.keys.set("k", A);

    expect(await submit([submission({ id: A })], true)).toEqual([`known ${A}`]);
    expect(await submit([submission({ id: B, idempotencyKey: "k" })])).toEqual(["rejected gone"]);
    expect(proposed).toEqual([]);
  });

  test("to a leader with an empty cache is found among the IDs of removed tasks", async () => {
    const { submit, commit, redis } = createFixture();
    redis.keys.set(resendKeys(A)[0], `${A} `);
    const results = submit([submission({ id: A, uniqueKey: "u" }), submission({ id: B })], true);
    await commit();

    expect(await results).toEqual([`known ${A}`, `created ${B}`]);
  });

  test("while it runs is never proposed, even with Redis down and its definition evicted", async () => {
    const { submit, proposed, redis, inMemory } = createFixture();
    redis.down = true;
    inMemory.add(A);

    await submit([submission({ id: A })], true);

    expect(proposed).toEqual([]);
  });

  test("fails for every caller if the first one's outcome is unknown", async () => {
    const { submit, failProposals } = createFixture();
    const first = submit([submission({ id: A })]);
    const second = submit([submission({ id: A })]);
    await turns();

    for (const fail of failProposals) fail();

    await expect(first).rejects.toMatchObject({ code: "outcome_unknown" });
    await expect(second).rejects.toMatchObject({ code: "outcome_unknown" });
  });

  test("to a new leader waits until its key can be looked up", async () => {
    const { submit, commit, redis } = createFixture();
    redis.down = true;
    redis.caughtUp = turns().then(() => void (redis.down = false));
    const results = submit([submission({ id: A, idempotencyKey: "k" })], true);

    await redis.caughtUp;
    await commit();

    expect(await results).toEqual([`created ${A}`]);
  });
});

test("a resend gets its response from the log, even after its task has finished", async () => {
  const { submissions, submit, commit, definitions } = createFixture();
  const items = [submission({ id: A })];
  await Promise.all([submit(items), commit()]);
  definitions.markFinished(A);

  const results = await submissions.submit({ items, resend: true, brief: true });

  expect(results.map(summaryOf)).toEqual([`known ${A}`]);
});

describe("a request with several items", () => {
  const submissionsOf = (count: number, from = 0) =>
    Array.from({ length: count }, (_, at) => submission({ id: ulid(from + at + 1) }));

  test("is proposed in slices, in order and before the sender's next request", async () => {
    const { submit, commit, proposed } = createFixture();
    const [large, small] = [submissionsOf(1_000), submissionsOf(1, 1_000)];
    const calls = Promise.all([submit(large, true), submit(small, true)]);

    await turns();
    expect(proposed).toHaveLength(128);
    while (proposed.length < 1_001) await commit();
    await commit();

    expect(proposed).toEqual([...large, ...small].map(({ id }) => id));
    expect((await calls).flat()).toEqual(proposed.map((id) => `created ${id}`));
  });

  test("has an unknown outcome if the term ends between its slices", async () => {
    const { submit, failProposals } = createFixture();
    const call = submit(submissionsOf(1_000));
    await turns();
    failProposals[0]?.();
    await expect(call).rejects.toMatchObject({ code: "outcome_unknown" });
  });

  test("accepts the valid items and rejects the invalid ones, in order", async () => {
    const { submit, commit } = createFixture();
    const call = submit([
      submission({ id: A, priority: 99 }),
      submission({ id: B }),
      submission({ type: "nobody" }),
    ]);
    await commit();

    expect(await call).toEqual(["rejected invalid_field", `created ${B}`, "rejected unknown_type"]);
  });

  test("rejects only the keyed items while Redis is unavailable", async () => {
    const { submit, commit, redis, proposed } = createFixture();
    redis.down = true;
    const call = submit([submission({ id: A, idempotencyKey: "k" }), submission({ id: B })]);
    await commit();

    expect(await call).toEqual(["rejected redis_unavailable", `created ${B}`]);
    expect(proposed).toEqual([B]);
  });
});

describe("a key whose task has finished in the log", () => {
  async function fixtureWithFinishedTask() {
    const fixture = createFixture();
    const first = fixture.submit([submission({ id: A, idempotencyKey: "k" })]);
    await fixture.commit();
    await first;
    fixture.definitions.markFinished(A);
    return {
      ...fixture,
      resubmit: () => fixture.submit([submission({ id: B, idempotencyKey: "k" })]),
    };
  }

  test("is not treated as removed before Redis has applied its submission", async () => {
    const { redis, resubmit } = await fixtureWithFinishedTask();
    redis.onReached = () => {
      redis.task = { ...taskFromLog(taskDefinition(A), undefined, NOW_MS) };
      return true;
    };

    expect(await resubmit()).toEqual([`known ${A}`]);
  });

  test("is rejected as gone if Redis has caught up and does not have the task", async () => {
    const { resubmit } = await fixtureWithFinishedTask();

    expect(await resubmit()).toEqual(["rejected gone"]);
  });

  test("returns redis_unavailable if Redis does not catch up", async () => {
    const { redis, resubmit } = await fixtureWithFinishedTask();
    redis.onReached = () => false;

    expect(await resubmit()).toEqual(["rejected redis_unavailable"]);
  });
});

test.each([
  [false, `created ${B}`],
  [true, "rejected redis_unavailable"],
])("a dependency that may be removed needs Redis (removal: %s)", async (hasRemoval, expected) => {
  const { submit, commit, redis, definitions } = createFixture();
  definitions.add([taskDefinition(A)]);
  definitions.markFinished(A);
  if (hasRemoval) definitions.markRemoval();
  redis.down = true;

  const results = submit([submission({ id: B, after: [A] })]);
  await commit();

  expect(await results).toEqual([expected]);
});
