// Tests how Redis applies events, and the steps and suspensions of release 0.6 and earlier.
import type { Redis } from "ioredis";
import { beforeEach, describe, expect, test } from "vitest";
import { STEP_LIMITS } from "../../../../src/contract/input/request-limits.js";
import {
  StepKind,
  StepStatus,
  type StepWrite,
  type Suspension,
} from "../../../../src/gen/mesh/v1/steps.js";
import { AttemptOutcome, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { STEP_KIND } from "../../../../src/queue/redis/records/layouts.js";
import { readPacked } from "../../../../src/queue/redis/records/message-pack.js";
import { recordOf } from "../../../../src/queue/redis/steps/step-records.js";
import { listSteps } from "../../../../src/queue/redis/steps/step-listing.js";
import { type AuditFinding, RedisAudit } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  drop,
  finish,
  type CommandKind,
  promote,
  release,
  retry,
  submit,
  definition,
  overdue,
  settle,
} from "../../../support/queue/redis/applied-log.js";
import { taskOf, withFreshRedis } from "./fresh-redis.js";
import { deadDescendants } from "../../../../src/queue/redis/steps/dead-children.js";

let log: AppliedLog;
let redis: Redis;
withFreshRedis((freshRedis, freshLog) => {
  redis = freshRedis;
  log = freshLog;
});
const { signal } = new AbortController();
const WAKE_EVENT = "taskmesh:wake:1";

function step(name: string, overrides: Partial<StepWrite> = {}): StepWrite {
  return { taskId: "a", fence: 1, kind: StepKind.RUN, name, value: "1", ...overrides };
}

function event(name: string, overrides: Partial<StepWrite> = {}): StepWrite {
  return step(name, { kind: StepKind.EVENT, fence: 0, ...overrides });
}

function wait(name: string, durationMs?: number, kind = StepKind.EVENT): StepWrite {
  return step(name, { kind, value: "", durationMs });
}

function record(...steps: StepWrite[]): CommandKind {
  return { $case: "recordSteps", value: { steps } };
}

function suspend(waits: Partial<Suspension>, fence = 1): CommandKind {
  const suspension = {
    sleeps: [],
    events: [],
    childIds: [],
    retries: [],
    children: false,
    ...waits,
  };
  const releases = [
    { taskId: "a", fence, reason: AttemptOutcome.SUSPENDED, cause: "", runAtMs: 0, suspension },
  ];
  return { $case: "release", value: { releases } };
}

function retryFrom(fromStep: string): CommandKind {
  return { $case: "retry", value: { taskIds: ["a"], onlyDead: false, fromStep } };
}

async function rebuildFromSnapshot(): Promise<void> {
  const dump = await RedisDump.begin({ redis, keys: log.keys });
  const content: DumpPiece[] = [];
  if (dump !== undefined) for await (const piece of dump.pieces()) content.push(piece);
  await new RedisRestorer(redis, log.keys).restore(
    { index: log.lastIndex, term: 1, content },
    { foundIndex: log.lastIndex, leaderTerm: 1, signal },
  );
}

async function start(...ids: string[]): Promise<void> {
  await log.append([submit(...ids), assign(ids)]);
}

async function recordAndGetVerdicts(...steps: StepWrite[]): Promise<unknown> {
  return (await log.append(record(...steps))).stepVerdicts;
}

/** The stored records in order, before any conversion. An event that has a wait is merged into it. */
async function stepsOf(id: string) {
  const fields = await redis.hgetallBuffer(log.keys.steps(id));
  const records = Object.entries(fields)
    .filter(([field]) => /^\d+$/.test(field))
    .map(([, packed]) => recordOf(readPacked(packed)));
  const byKind = Map.groupBy(records, ({ kind }) => kind);
  const find = (kind: number, name: string) => byKind.get(kind)?.find((one) => one.name === name);
  return records.flatMap(({ kind, name, fence, value, atMs, durationMs = Infinity }) => {
    if (kind === STEP_KIND.EVENT && find(STEP_KIND.WAIT, name)) return [];
    const event = kind === STEP_KIND.WAIT ? find(STEP_KIND.EVENT, name) : undefined;
    if (event !== undefined && event.atMs < atMs + durationMs) value = event.value;
    return {
      kind: kind === STEP_KIND.EVENT ? StepKind.EVENT : kind,
      name,
      fence,
      value: value || undefined,
    };
  });
}

/** As operators see them. */
async function listedSteps(id: string) {
  const stored = (await log.reader.getJournal(id)) ?? expect.unreachable();
  return (await listSteps(stored, 0, undefined)).steps;
}

async function audit(): Promise<AuditFinding[]> {
  const found: AuditFinding[] = [];
  await new RedisAudit({ redis, keys: log.keys, onFinding: (one) => found.push(one) }).checkAll(
    signal,
  );
  return found;
}

test("the first write under the current fence wins", async () => {
  await start("a");
  expect(
    await recordAndGetVerdicts(step("x"), step("x", { value: "2" }), step("void", { value: "" })),
  ).toEqual(["stored", "repeated", "stored"]);
  await log.append([release("a", 1), assign(["a"])]);
  expect(await recordAndGetVerdicts(step("y"))).toEqual(["too-late"]);
  expect((await log.append(suspend({ snoozeMs: 1 }))).stale).toEqual(["a"]);
  expect(await stepsOf("a")).toMatchObject([
    { name: "x", value: "1" },
    { name: "void", value: undefined },
  ]);
});

test("a sleep keeps its wake time, uses no attempt and clears earlier losses", async () => {
  await start("a");
  await log.append(record(wait("nap", 100, StepKind.SLEEP)));
  const { index } = await log.append([release("a", 1), assign(["a"])], AT_MS + 50);
  const { wakeAtMs } = await log.append(
    suspend({ sleeps: ["nap"], snoozeMs: 500 }, index),
    AT_MS + 60,
  );
  expect(wakeAtMs).toBe(AT_MS + 100);
  expect(await taskOf(log, "a")).toMatchObject({
    status: TaskStatus.SCHEDULED,
    suspension: { sleeps: ["nap"], wakeAtMs },
  });
  expect((await log.append(promote(9), AT_MS + 99)).promoted).toEqual([]);
  expect((await log.append(promote(9), wakeAtMs)).promoted).toMatchObject([
    { attempts: 0, losses: 0, resumed: true },
  ]);
  await log.append(assign(["a"]), wakeAtMs);
  expect(await listedSteps("a")).toMatchObject([{ status: StepStatus.COMPLETED }]);
  expect((await taskOf(log, "a")).suspension).toBeUndefined();
});

test.each([0, 1, 2])(
  "an event resumes the task if it arrives at position %i relative to the wait and the suspension",
  async (position) => {
    await start("a");
    const commands = [record(wait("ok")), suspend({ events: ["ok"] })].toSpliced(
      position,
      0,
      record(event("ok")),
    );
    expect((await log.append(commands)).promoted).toMatchObject([{ id: "a" }]);
    expect(await listedSteps("a")).toMatchObject([{ status: StepStatus.COMPLETED, value: "1" }]);
    expect(await audit()).toEqual([]);
  },
);

test("neither time nor another event ends a wait without a timeout", async () => {
  await start("a");
  await log.append([record(wait("ok")), suspend({ events: ["ok"] })]);
  expect((await log.append([record(event("other")), promote(9)], 2 * AT_MS)).promoted).toEqual([]);
  expect(await audit()).toEqual([]);
});

test("a late event does not change a timeout", async () => {
  await start("a");
  await log.append([record(wait("ok", 10)), suspend({ events: ["ok"] })]);
  await log.append([promote(9), assign(["a"])], AT_MS + 10);
  const before = await listedSteps("a");
  await log.append(record(event("ok")), AT_MS + 10);
  expect(before).toMatchObject([{ status: StepStatus.TIMED_OUT }]);
  expect((await listedSteps("a"))[0]).toEqual(before[0]);
});

test("a dead task keeps steps and events for a retry, and other finished tasks reject events", async () => {
  await start("a", "b", "c", "d");
  await log.append([
    record(step("x"), event("ok", { taskId: "d" })),
    finish(dead("a", 1), completed("b", 1), completed("d", 1)),
    cancel("c"),
  ]);
  const events = ["a", "b", "c", "d", "e"].map((taskId) => event("ok", { taskId }));
  expect(await recordAndGetVerdicts(...events)).toEqual([
    "stored",
    "too-late",
    "too-late",
    "repeated",
    "no-task",
  ]);
  await log.append(retry("a"));
  expect(await stepsOf("a")).toMatchObject([{ name: "x" }, { name: "ok" }]);
});

test.each([
  ["steps", 6, step, event, STEP_LIMITS.steps, 10],
  ["events", 6, event, step, STEP_LIMITS.events, 10],
  ["step bytes", 7, step, event, 8, 1_048_576],
  ["step bytes", 8, step, event, 4, STEP_LIMITS.stepBytes / 4],
  ["event bytes", 6, event, step, 8, STEP_LIMITS.eventBytes / 8],
])(
  "the limit on %s in version %i rejects only the excess",
  async (_, version, write, other, count, bytes) => {
    log.version = version;
    await start("a");
    const names = Array.from({ length: count }, (_item, i) => String(i));
    await log.append(
      record(...names.map((name) => write(name, { value: "1".repeat(bytes - name.length) }))),
    );
    expect(await recordAndGetVerdicts(write("x"), write("0"), other("y"))).toEqual([
      "over-limit",
      "repeated",
      "stored",
    ]);
    expect((await stepsOf("a")).map(({ name }) => name)).toEqual([...names, "y"]);
  },
);

test("a snapshot holds the steps as of its index, whatever happens while it is read", async () => {
  const ids = ["a", "grows", "dropped"];
  const readState = (): Promise<unknown> =>
    Promise.all([log.reader.getTasks(ids), ...ids.map((id) => stepsOf(id))]);
  await start(...ids);
  const { index } = await log.append([
    record(...ids.map((taskId) => step("x", { taskId })), wait("ok")),
    suspend({ events: ["ok"] }),
  ]);
  const before = await readState();
  const dump = await RedisDump.begin({ redis, keys: log.keys });
  await log.append([
    record(event("ok"), ...ids.map((taskId) => step("y", { taskId }))),
    finish(dead("dropped", 1)),
    drop("dropped"),
  ]);
  expect(await redis.keys("*steps:dropped")).toEqual([]);
  const after = await readState();
  const content: DumpPiece[] = [];
  if (dump !== undefined) for await (const piece of dump.pieces()) content.push(piece);

  await new RedisRestorer(redis, log.keys).restore(
    { index, term: 1, content },
    { foundIndex: log.lastIndex, leaderTerm: 1, signal },
  );
  expect(await readState()).toEqual(before);
  expect(await audit()).toEqual([]);
  await log.applier.apply(log.entries.slice(index));
  expect(await readState()).toEqual(after);
});

test("the audit reports a missing record", async () => {
  await start("a");
  await log.append(record(step("x")));
  await redis.hdel(`${log.keys.prefix}steps:a`, "1");
  expect(JSON.stringify(await audit())).toContain("has lost steps");
});

test("a wake event resumes a task, but is not shown in its suspension", async () => {
  await start("a");
  await log.append([record(wait("ok")), suspend({ events: ["ok", WAKE_EVENT] })]);
  expect((await taskOf(log, "a")).suspension?.events).toEqual(["ok"]);
  expect((await log.append(record(event(WAKE_EVENT)))).promoted).toMatchObject([{ id: "a" }]);
});

test("reserved records have their own budgets, even after a restore", async () => {
  const reserved = { reserved: true };
  const valueOfSize = (name: string, bytes: number): string => "1".repeat(bytes - name.length);
  log.version = 8;
  await start("a");
  expect(
    await recordAndGetVerdicts(
      step("taskmesh:a", {
        ...reserved,
        value: valueOfSize("taskmesh:a", STEP_LIMITS.reservedStepBytes),
      }),
      event("taskmesh:b", {
        ...reserved,
        value: valueOfSize("taskmesh:b", STEP_LIMITS.reservedEventBytes),
      }),
      step("x"),
      event("y"),
    ),
  ).toEqual(["stored", "stored", "stored", "stored"]);
  const index = log.lastIndex;
  const dump = await RedisDump.begin({ redis, keys: log.keys });
  const content: DumpPiece[] = [];
  if (dump !== undefined) for await (const piece of dump.pieces()) content.push(piece);
  await new RedisRestorer(redis, log.keys).restore(
    { index, term: 1, content },
    { foundIndex: index, leaderTerm: 1, signal },
  );

  // Without the flag, as in an older log, the name counts against the user's limits.
  expect(
    await recordAndGetVerdicts(step("taskmesh:c", reserved), step("taskmesh:old"), event("z")),
  ).toEqual(["over-limit", "stored", "stored"]);
  expect((await stepsOf("a")).map(({ kind, name }) => [kind, name])).toEqual([
    [StepKind.RUN, "taskmesh:a"],
    [StepKind.EVENT, "taskmesh:b"],
    [StepKind.RUN, "x"],
    [StepKind.EVENT, "y"],
    [StepKind.RUN, "taskmesh:old"],
    [StepKind.EVENT, "z"],
  ]);
  await log.append(suspend({ events: [WAKE_EVENT] }));
  expect(await log.append(record(event(WAKE_EVENT, reserved)))).toMatchObject({
    stepVerdicts: ["over-limit"],
    promoted: [{ id: "a" }],
  });
  expect(await audit()).toEqual([]);
});

test("a retry from a step keeps earlier steps and events, and does not affect an open dump", async () => {
  await start("a");
  await log.append([
    record(step("x"), step("taskmesh:failed:1:y"), wait("ok"), event("ok"), step("y")),
    cancel("a"),
  ]);
  const { index } = await log.append(retryFrom("unknown"));
  expect((await taskOf(log, "a")).status).toBe(TaskStatus.CANCELLED);
  const before = await stepsOf("a");
  const dump = await RedisDump.begin({ redis, keys: log.keys });
  await log.append(retryFrom("y"));
  const after = await stepsOf("a");
  expect(after).toMatchObject([{ name: "x" }, { name: "ok", value: "1" }, { fence: index + 1 }]);
  expect(await audit()).toEqual([]);
  const content: DumpPiece[] = [];
  if (dump !== undefined) for await (const piece of dump.pieces()) content.push(piece);
  await new RedisRestorer(redis, log.keys).restore(
    { index, term: 1, content },
    { foundIndex: log.lastIndex, leaderTerm: 1, signal },
  );
  expect(await stepsOf("a")).toEqual(before);
  await log.applier.apply(log.entries.slice(index));
  expect(await stepsOf("a")).toEqual(after);
});

test("an entry of version 5 keeps its limit of 1,000 events", async () => {
  log.version = 5;
  await start("a");
  await log.append(record(...Array.from({ length: 999 }, (_, i) => event(String(i)))));
  expect(await recordAndGetVerdicts(event("x"), event("y"))).toEqual(["stored", "over-limit"]);
});

describe("version 6", () => {
  const WORKFLOW = step("taskmesh:workflow", { reserved: true });
  const message = (n: number, eventId = String(n)): StepWrite =>
    event("m", { value: String(n), eventId });
  const slots = async (): Promise<string[]> =>
    (await stepsOf("a"))
      .filter(({ kind }) => kind === STEP_KIND.WAIT)
      .map(({ name, value = "" }) => `${name}=${value}`);

  beforeEach(async () => {
    log.version = 6;
    await start("a");
  });

  test("events queue in order and ignore a repeated ID, also after a rebuild", async () => {
    await log.append(record(message(1, ""), message(2)));
    await rebuildFromSnapshot();
    expect(await recordAndGetVerdicts(message(9, "2"), message(9, ""), message(3))).toEqual([
      "repeated",
      "repeated",
      "stored",
    ]);
    expect(await slots()).toEqual(["m=1", "m#2=2", "m#3=3"]);
    expect(await audit()).toEqual([]);
  });

  test.each([
    ["with an ID before the timeout", step("x"), "1", 9, ["m=1", "m#2="]],
    ["with an ID at the timeout", step("x"), "1", 10, ["m=", "m#2=1"]],
    ["without an ID that is late for a workflow", WORKFLOW, "", 10, ["m=", "m#2=1"]],
    ["without an ID that is late for a plain handler", step("x"), "", 10, ["m=", "m#2="]],
  ])("an event %s finds its slot", async (_, first, eventId, afterMs, expected) => {
    await log.append([record(first, wait("m", 10), wait("m#2")), suspend({ events: ["m#2"] })]);
    const outcome = await log.append(
      record(message(1, eventId), message(2, eventId)),
      AT_MS + afterMs,
    );
    expect(outcome.stepVerdicts).toEqual(["stored", "repeated"]);
    expect(outcome.promoted).toHaveLength(expected.includes("m#2=1") ? 1 : 0);
    expect(await slots()).toEqual(expected);
  });

  test("a retry from a step closes the gaps of discarded timeouts", async () => {
    await log.append(
      record(
        wait("m", 0),
        wait("m#2", 10),
        step("x"),
        message(1),
        wait("m#3", 0),
        message(2),
        wait("m#5", 0),
        message(3),
      ),
    );
    await log.append([cancel("a"), retryFrom("x"), record(message(3), message(4))], AT_MS + 50);
    expect(await slots()).toEqual(["m=", "m#2=1", "m#3=2", "m#4=3", "m#5=4"]);
    expect(await audit()).toEqual([]);
  });

  test("a retry from a step moves no event onto one that was sent to its slot", async () => {
    await log.append(record(message(1), wait("m#2", 0), message(2), event("m#2", { value: "9" })));
    await log.append([cancel("a"), retryFrom("m#2")]);
    expect(await slots()).toEqual(["m=1", "m#3=2", "m#2=9"]);
  });

  test.each([
    ["x#2", WORKFLOW, ["x"]],
    ["x#2/b", WORKFLOW, ["x", "taskmesh:failed:1:x#2/a", "x#2/a"]],
    ["x#2", step("plain"), ["x", "taskmesh:failed:1:x#2/a", "x#2/a", "x#2/b"]],
  ])("a retry from %s includes nested steps only in a workflow (%#)", async (from, first, kept) => {
    const names = ["x", "taskmesh:failed:1:x#2/a", "x#2/a", "x#2/b", "x#2"];
    await log.append([
      record(first, ...names.map((name) => step(name))),
      cancel("a"),
      retryFrom(from),
    ]);
    expect((await stepsOf("a")).slice(1, -1).map(({ name }) => name)).toEqual(kept);
  });

  test.each([
    ["x", ["x/a", "x", "failed", "late", "m", "y"]],
    ["failed", ["failed", "late", "m", "y"]],
    ["late", ["late", "m", "y"]],
    ["m", ["m", "y"]],
  ])("the preview of a retry from %s lists what the retry discards", async (fromStep, expected) => {
    const steps = ["first", "x/a", "x", "taskmesh:failed:1:failed"].map((name) => step(name));
    await log.append(
      record(WORKFLOW, ...steps, wait("late", 0), wait("m"), message(1), message(2), step("y")),
    );
    const stored = (await log.reader.getJournal("a")) ?? expect.unreachable();
    const preview = await listSteps(stored, 0, fromStep);
    await log.append([cancel("a"), retryFrom(fromStep)]);
    // A discarded wait leaves its event, which has no fence.
    const kept = (await stepsOf("a")).flatMap(({ name, fence }) =>
      fence === 0 ? [] : name.replace("taskmesh:failed:1:", ""),
    );
    const calls = preview.steps.filter(({ fence }) => fence !== 0);
    expect(calls.filter((one) => one.discarded).map(({ name }) => name)).toEqual(expected);
    expect(calls.map(({ name }) => name).filter((name) => !kept.includes(name))).toEqual(expected);
  });

  test("a notice survives a retry from a step and a rebuild", async () => {
    const notice = "taskmesh:notice:step-rerun:x";
    await log.append([record(step("x"), step(notice)), cancel("a"), retryFrom("x")]);
    await rebuildFromSnapshot();
    expect((await stepsOf("a")).map(({ name }) => name)).toContain(notice);
    expect(await audit()).toEqual([]);
  });
});

describe("version 7", () => {
  const UNDOABLE = "taskmesh:undoable:1:1:charge";
  const marker = (name: string, fence = 1): StepWrite =>
    step(`taskmesh:${name}`, { fence, reserved: true });
  const names = async (): Promise<string[]> => (await stepsOf("a")).map(({ name }) => name);
  const childOf = (parent: string, id: string, more = {}) =>
    definition(id, { parent, joinsParent: true, ...more });
  const retryFailed = (...descendantIds: string[]): CommandKind => ({
    $case: "retry",
    value: { taskIds: ["a"], onlyDead: false, failed: { descendantIds } },
  });

  beforeEach(() => {
    log.version = 7;
  });

  async function charge(): Promise<void> {
    await log.append([
      submit(definition("a", { deadlineMs: 1_000, uniqueKey: "order" })),
      assign(["a"]),
      record(marker("workflow"), step("load"), marker("undoable:1:1:charge"), step("charge")),
    ]);
  }

  async function undo(): Promise<void> {
    const fence = log.lastIndex + 1;
    await log.append([
      assign(["a"]),
      record(step("undo:charge", { fence }), marker("undone:1:charge", fence)),
      suspend({ snoozeMs: 0, rolledBack: true }, fence),
    ]);
  }

  test.each([
    ["failure", finish(dead("a", 1)), TaskStatus.DEAD, "it broke"],
    ["deadline", overdue("a"), TaskStatus.DEAD, "deadline exceeded"],
    ["cancellation", cancel("a"), TaskStatus.CANCELLED, undefined],
  ])("a %s takes effect only after the rollback", async (_, ending, status, message) => {
    await charge();
    await log.append(submit(definition("next", { after: ["a"] })));
    await rebuildFromSnapshot();

    const { promoted } = await log.append([ending, settle()], AT_MS + 1_000);

    expect(promoted).toMatchObject([
      { id: "a", attempts: 0, deadlineAtMs: 0, resumed: true, rollbackStatus: status },
    ]);
    expect(await audit()).toEqual([]);
    await rebuildFromSnapshot();
    expect(
      (await log.append(submit(definition("b", { uniqueKey: "order" })))).duplicates,
    ).toHaveLength(1);
    expect((await taskOf(log, "next")).status).toBe(TaskStatus.SCHEDULED);

    await undo();
    await log.append(settle());

    const task = await taskOf(log, "a");
    expect(task).toMatchObject({ status, attempts: 1, rollback: { state: "finished", fence: 3 } });
    expect(task.error?.message).toBe(message);
    expect((await taskOf(log, "next")).status).toBe(TaskStatus.CANCELLED);
    expect((await names()).slice(4)).toEqual([
      "taskmesh:rollback:3",
      "undo:charge",
      "taskmesh:undone:1:charge",
      "taskmesh:rolled-back:5",
    ]);
    expect(await audit()).toEqual([]);
  });

  test.each([
    [7, []],
    [8, ["taskmesh:invoked:c"]],
  ])("a rollback of version %i marks the awaited children %j", async (version, added) => {
    log.version = version;
    await charge();
    await log.append([
      submit(childOf("a", "b"), childOf("a", "c")),
      record(marker("invoked:b")),
      suspend({ children: true, events: ["paid", "taskmesh:child:b", "taskmesh:child:c"] }),
    ]);
    expect((await taskOf(log, "a")).hasUndos).toBe(true);
    expect((await taskOf(log, "b")).hasUndos).toBeUndefined();

    await log.append(cancel("a"));

    expect((await names()).slice(4)).toEqual([
      "taskmesh:invoked:b",
      ...added,
      "taskmesh:rollback:3",
    ]);
    expect((await taskOf(log, "a")).hasUndos).toBeUndefined();
    expect(await audit()).toEqual([]);
  });

  test("an entry of version 6 declares no undo", async () => {
    log.version = 6;
    await charge();
    await log.append(cancel("a"));
    expect((await taskOf(log, "a")).status).toBe(TaskStatus.CANCELLED);
  });

  test("cancelling again changes nothing", async () => {
    await charge();
    await log.append(finish(dead("a", 1)));
    expect((await log.append(cancel("a"))).promoted).toHaveLength(1);
    await log.append(assign(["a"]));
    const before = await taskOf(log, "a");
    await log.append(cancel("a"));
    expect(await taskOf(log, "a")).toEqual(before);
  });

  test.each([dead("a", 3), completed("a", 3)])(
    "a retry continues a rollback that ended as $outcome.$case",
    async (ending) => {
      await charge();
      await log.append(cancel("a"));
      await log.append([assign(["a"]), finish(ending)]);
      expect(await taskOf(log, "a")).toMatchObject({
        status: TaskStatus.DEAD,
        rollback: { state: "failed" },
      });

      await log.append(retryFailed());
      expect((await names()).slice(-2)).toEqual(["taskmesh:rollback:2", "taskmesh:continued:4"]);
      await undo();
      expect(await taskOf(log, "a")).toMatchObject({
        status: TaskStatus.CANCELLED,
        error: undefined,
      });
    },
  );

  test.each([
    ["load", [], TaskStatus.CANCELLED],
    ["charge", ["load", UNDOABLE], TaskStatus.PENDING],
    [
      "undo:charge",
      ["load", UNDOABLE, "charge", "taskmesh:rollback:2", "taskmesh:rolled-back:3"],
      TaskStatus.PENDING,
    ],
  ])("a retry from %s after a rollback runs forward", async (from, kept, statusAfterCancel) => {
    await charge();
    await log.append(cancel("a"));
    await undo();

    expect((await log.append(retryFrom(from))).promoted).toMatchObject([
      { rollbackStatus: undefined },
    ]);
    expect((await names()).slice(1, -1).sort()).toEqual(
      [...kept, "taskmesh:undone:1:charge"].sort(),
    );
    await log.append(cancel("a"));
    expect((await taskOf(log, "a")).status).toBe(statusAfterCancel);
    expect(await audit()).toEqual([]);
  });

  test.each([
    ["charge", undefined],
    ["undo:charge", "active"],
  ])("a retry from %s leaves a failed rollback %s", async (from, state) => {
    await charge();
    await log.append(cancel("a"));
    await log.append([
      assign(["a"]),
      record(marker("failed:1:undo:charge", 3)),
      finish(dead("a", 3)),
    ]);
    await log.append(retryFrom(from));
    expect((await taskOf(log, "a")).rollback?.state).toBe(state);
  });

  test.each([
    [7, "own", TaskStatus.PENDING],
    [7, "shared", TaskStatus.PENDING],
    [7, "unrelated", TaskStatus.SCHEDULED],
    [6, "own", TaskStatus.SCHEDULED],
  ])("version %i: a wait for one %s task, in either order", async (version, id, status) => {
    log.version = version;
    const waits = { children: true, events: [`taskmesh:child:${id}`], snoozeMs: 5 };
    await start("a");
    await log.append([
      submit("unrelated", definition("shared", { uniqueKey: "k" })),
      submit(...["own", "early", "open"].map((child) => childOf("a", child))),
      submit(childOf("a", "link", { uniqueKey: "k", adoptsDuplicate: true })),
      suspend(waits),
      cancel("early"),
    ]);
    expect((await taskOf(log, "a")).suspension).toMatchObject({ children: true, events: [] });

    await log.append(cancel(id));
    expect((await taskOf(log, "a")).status).toBe(status);
    await log.append([assign(["a"]), suspend(waits, 4)], AT_MS + 5);
    expect((await taskOf(log, "a")).status).toBe(status);
  });

  test.each([
    [6, 2],
    [7, 0],
  ])("version %i: a suspension that resets attempts leaves %i", async (version, attempts) => {
    log.version = version;
    await log.append([
      submit("a"),
      assign(["a"], { attempt: 3 }),
      suspend({ snoozeMs: 5, resetsAttempts: true }),
    ]);
    expect((await taskOf(log, "a")).attempts).toBe(attempts);
  });

  test("a retry of failed work includes the dead descendants that no parent has handled", async () => {
    const handled = "0".repeat(26);
    const failing = ["a", "child", "grandchild", handled, "hidden"];
    await log.append([
      submit("a", ...["child", handled, "cancelled"].map((id) => childOf("a", id))),
      submit(childOf("child", "grandchild"), childOf("a", "hidden", { queue: "other" })),
      assign(failing),
      record(
        marker("workflow"),
        ...["failed", "final", "handled"].map((kind) =>
          marker(`${kind}:1:child:process:${handled}`),
        ),
      ),
      cancel("cancelled"),
      finish(...failing.slice(1).map((id) => dead(id, 1))),
    ]);
    const roots = [...(await log.reader.getStates(["a"]))];
    expect(await deadDescendants(log.reader, roots, undefined)).toEqual([
      "child",
      "hidden",
      "grandchild",
    ]);
    expect(await deadDescendants(log.reader, roots, ["default"])).toEqual(["child", "grandchild"]);
    const command = retryFailed("child", "grandchild", "cancelled");
    expect((await log.append(command)).promoted).toEqual([]);

    const { promoted } = await log.append([finish(dead("a", 1)), command]);

    expect(promoted.map(({ id }) => id)).toEqual(["a", "child", "grandchild"]);
    expect((await stepsOf("a")).at(-1)).toMatchObject({ name: "taskmesh:rerun:3", fence: 3 });
    expect(await stepsOf("child")).toEqual([]);
    expect(await audit()).toEqual([]);
  });
});
