// Tests how Redis stores a workflow's facts, and the facts that the mesh adds.
import type { Redis } from "ioredis";
import { beforeEach, expect, test } from "vitest";
import { STEP_LIMITS } from "../../../../src/contract/input/request-limits.js";
import { factOf } from "../../../../src/contract/workflow/journal.js";
import type { RetryCommand } from "../../../../src/gen/mesh/v1/command.js";
import { StepKind, type StepWrite, Suspension } from "../../../../src/gen/mesh/v1/steps.js";
import { AttemptOutcome, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import {
  CallKind,
  CallStatus,
  type Fact,
  FactType,
  Reversal,
} from "../../../../src/gen/mesh/v1/workflow.js";
import { type AuditFinding, RedisAudit } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { RedisDamaged } from "../../../../src/queue/redis/errors.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { RedisScrubber } from "../../../../src/queue/redis/scrubber.js";
import type { StoredJournal } from "../../../../src/queue/redis/steps/journal-reader.js";
import { listSteps } from "../../../../src/queue/redis/steps/step-listing.js";
import {
  type AppliedLog,
  assign,
  cancel,
  type CommandKind,
  completed,
  dead,
  definition,
  finish,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { taskOf, withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});
const { signal } = new AbortController();
const LARGE = JSON.stringify("x".repeat(5_000));

beforeEach(async () => {
  log.version = 9;
  await log.append([submit("a"), assign(["a"])]);
});

function fact(sequence: number, fields: Partial<Fact> = {}, value = "1", fence = 1): StepWrite {
  const stored = factOf({
    type: FactType.COMPLETED,
    kind: CallKind.STEP,
    name: `s${sequence}`,
    sequence,
    ...fields,
  });
  const name = `${fence}:${stored.type === FactType.STOPPED ? "stop" : sequence}`;
  return { taskId: "a", fence, kind: StepKind.FACT, name, value, fact: stored };
}

function event(name: string, eventId = ""): StepWrite {
  return { taskId: "a", fence: 0, kind: StepKind.EVENT, name, value: "true", eventId };
}

function record(...steps: StepWrite[]): CommandKind {
  return { $case: "recordSteps", value: { steps } };
}

async function verdictsOf(...steps: StepWrite[]): Promise<unknown> {
  return (await log.append(record(...steps))).stepVerdicts;
}

function suspend(waits: Partial<Suspension>, fence = 1): CommandKind {
  const suspension = { ...Suspension.decode(new Uint8Array()), knownEvents: 0, ...waits };
  const release = {
    taskId: "a",
    fence,
    reason: AttemptOutcome.SUSPENDED,
    cause: "",
    runAtMs: 0,
    suspension,
  };
  return { $case: "release", value: { releases: [release] } };
}

function retry(fields: Partial<RetryCommand> = {}): CommandKind {
  return { $case: "retry", value: { taskIds: ["a"], onlyDead: false, ...fields } };
}

async function journalOf(id = "a"): Promise<StoredJournal> {
  return (await log.reader.getJournal(id)) ?? expect.unreachable();
}

async function statusOf(id = "a"): Promise<TaskStatus> {
  return (await taskOf(log, id)).status;
}

async function listed(): Promise<unknown[]> {
  return (await listSteps(await journalOf(), 0)).steps.map(({ name, value }) => [name, value]);
}

test("facts are ordered by their sequence, and a resend or a stale fence changes nothing", async () => {
  const writes = [fact(2), fact(1), fact(1, {}, "2"), fact(3, {}, "1", 9)];
  expect(await verdictsOf(...writes)).toEqual(["stored", "stored", "repeated", "too-late"]);
  expect(await listed()).toEqual([
    ["s1", "1"],
    ["s2", "1"],
  ]);
});

test("facts follow the steps of release 0.6", async () => {
  const old = { taskId: "a", fence: 1, kind: StepKind.RUN, name: "x", value: "1" };
  await log.append(record(old, fact(1)));
  expect(await listed()).toEqual([
    ["x", "1"],
    ["s1", "1"],
  ]);
});

test("a snapshot holds the facts as of its index, and their restore passes every check", async () => {
  await log.append(record(fact(1, {}, LARGE), event("go", "1"), fact(2, {}, "")));
  const index = log.lastIndex;
  const dump = (await RedisDump.begin({ redis, keys: log.keys })) ?? expect.unreachable();
  await log.append(record(fact(3, {}, LARGE)));
  const content: DumpPiece[] = [];
  for await (const piece of dump.pieces()) content.push(piece);
  await new RedisRestorer(redis, log.keys).restore(
    { index, term: 1, content },
    { foundIndex: log.lastIndex, leaderTerm: 1, signal },
  );
  expect(await listed()).toEqual([
    ["s1", LARGE],
    ["s2", undefined],
    ["go", "true"],
  ]);
  const findings: AuditFinding[] = [];
  await new RedisAudit({ redis, keys: log.keys, onFinding: (one) => findings.push(one) }).checkAll(
    signal,
  );
  expect([findings, await new RedisScrubber(log.reader).findDamage()]).toEqual([[], []]);
});

test("the loss of a large value is damage, and not an empty result", async () => {
  await log.append(record(fact(1, {}, LARGE)));
  await redis.hdel(log.keys.steps("a"), "value:1");
  await expect(listed()).rejects.toBeInstanceOf(RedisDamaged);
});

test("the loss of the field facts is damage, and does not bring back the old rules", async () => {
  await log.append([record(fact(1)), finish(dead("a", 1))]);
  await redis.hdel(log.keys.steps("a"), "facts");
  await expect(log.append(retry())).rejects.toThrow("steps:a has lost data");
});

test("a task at its limit can still store other facts, and a stop", async () => {
  const outcomes = Array.from({ length: STEP_LIMITS.steps }, (_, at) => fact(at + 1));
  await log.append(record(...outcomes));
  const started = { ...fact(10_002, { type: FactType.STARTED }), reserved: true };
  const verdicts = await verdictsOf(
    fact(10_001),
    started,
    fact(10_003, { type: FactType.STOPPED }),
  );
  expect(verdicts).toEqual(["over-limit", "stored", "stored"]);
  expect((await journalOf()).journal.calls).toHaveLength(STEP_LIMITS.steps + 1);
});

test("a queued event wakes a wait by the name that it was sent with", async () => {
  await log.append([
    record(event("go", "1")),
    suspend({ events: ["go"], retries: ["x"], knownEvents: 1 }),
  ]);
  await log.append(record(event("other")));
  expect((await taskOf(log, "a")).suspension).toMatchObject({ events: ["go"], retries: ["x"] });
  await log.append(record(event("go", "2")));
  expect(await statusOf()).toBe(TaskStatus.PENDING);
  expect(await journalOf()).toMatchObject({
    knownEvents: 3,
    events: [{ slot: "go" }, {}, { slot: "go#2", name: "go" }],
  });
});

test("an event that the worker has not seen ends its suspension immediately", async () => {
  await log.append([record(event("go")), suspend({ events: ["go"] })]);
  expect(await statusOf()).toBe(TaskStatus.PENDING);
});

test.each(["before", "after"])(
  "a named child that finishes %s the suspension resumes its parent",
  async (when) => {
    const child = (id: string) => definition(id, { parent: "a", joinsParent: true });
    const { index } = await log.append([
      submit(child("b"), child("c"), child("d")),
      assign(["b", "c"]),
    ]);
    await log.append(finish(completed("c", index)));
    if (when === "before") await log.append(finish(completed("b", index)));
    await log.append(suspend({ childIds: ["b"] }));
    expect(await statusOf()).toBe(when === "before" ? TaskStatus.PENDING : TaskStatus.SCHEDULED);
    await log.append(finish(completed("b", index)));
    expect(await statusOf()).toBe(TaskStatus.PENDING);
  },
);

test.each(["before", "after"])("a stop %s the suspension resumes the task", async (when) => {
  const commands = [
    record(fact(1, { type: FactType.STOPPED }, '"why"')),
    suspend({ events: ["go"] }),
  ];
  await log.append(when === "before" ? commands : commands.toReversed());
  expect(await statusOf()).toBe(TaskStatus.PENDING);
  expect((await journalOf()).stoppedAt).toEqual({ kind: CallKind.STEP, name: "s1" });
});

test("a stop is rejected once the next attempt has started", async () => {
  await log.append([suspend({ snoozeMs: 0 }), assign(["a"])]);
  expect(await verdictsOf(fact(1, { type: FactType.STOPPED }))).toEqual(["too-late"]);
});

test.each([
  [Reversal.UNDO, true],
  [Reversal.FINAL, true],
  [Reversal.NONE, false],
])(
  "a cancellation after a step with reversal %i starts a rollback: %s",
  async (reversal, rollsBack) => {
    await log.append([record(fact(1, { type: FactType.STARTED, reversal })), cancel("a")]);
    expect(await statusOf()).toBe(rollsBack ? TaskStatus.PENDING : TaskStatus.CANCELLED);
    expect((await journalOf()).journal.isRollingBack).toBe(rollsBack);
  },
);

test.each([false, true])(
  "a finished rollback is recorded, and shows unless it was final: %s",
  async (isFinal) => {
    await log.append(record(fact(1, { reversal: Reversal.UNDO })));
    await log.append(finish(dead("a", 1)));
    const { index } = await log.append(assign(["a"]));
    await log.append(suspend({ rolledBack: true, isFinal, snoozeMs: 0 }, index));
    const { status, rollback, stopped } = await taskOf(log, "a");
    expect([status, rollback?.state, stopped]).toEqual([
      TaskStatus.DEAD,
      isFinal ? undefined : "finished",
      undefined,
    ]);
    expect(await journalOf()).toMatchObject({ length: 3, journal: { isRollingBack: false } });
  },
);

test("a retry from a step appends a fact, and removes no record", async () => {
  await log.append([record(fact(1), fact(2)), cancel("a")]);
  await log.append(retry({ fromStep: "s2" }));
  expect(await listed()).toEqual([["s1", "1"]]);
  expect((await journalOf()).length).toBe(3);
});

test("a resolution can be a task's first fact, and can declare its rollback", async () => {
  await log.append(finish(dead("a", 1)));
  await log.append(
    retry({
      resolution: fact(0, { type: FactType.RESOLVED_DONE, reversal: Reversal.UNDO }, LARGE),
    }),
  );
  expect(await taskOf(log, "a")).toMatchObject({ status: TaskStatus.PENDING, hasUndos: true });
  expect(await listed()).toEqual([["s0", LARGE]]);
});

test("ancestors get a plain retry, and only if the task itself is retried", async () => {
  await log.append([record(fact(1), fact(2, { type: FactType.FAILED })), finish(dead("a", 1))]);
  const { index } = await log.append([submit("b"), assign(["b"])]);
  await log.append(record({ ...fact(1, {}, "1", index), taskId: "b" }));
  const command = retry({ taskIds: ["b"], fromStep: "s1", ancestors: { ids: ["a"] } });
  await log.append(command);
  expect(await statusOf()).toBe(TaskStatus.DEAD);
  await log.append(finish(dead("b", index)));
  await log.append(command);
  expect([await statusOf(), await statusOf("b")]).toEqual([TaskStatus.PENDING, TaskStatus.PENDING]);
  const statuses = (await journalOf()).journal.calls.map(({ status }) => status);
  expect(statuses).toEqual([CallStatus.COMPLETED, CallStatus.UNSPECIFIED]);
});
