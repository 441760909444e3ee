// Tests what a death causes in the replicated state: alerts, unswept parents and blocked keys.
import { describe, expect, it } from "vitest";
import { isUlid } from "../../../../src/contract/input/identifiers.js";
import { factOf } from "../../../../src/contract/workflow/journal.js";
import { StepKind, Suspension } from "../../../../src/gen/mesh/v1/steps.js";
import {
  AttemptOutcome,
  OnParentFailure,
  type Task,
  type TaskDefinition,
  TaskStatus,
} from "../../../../src/gen/mesh/v1/task.js";
import { CallKind, FactType, Reversal } from "../../../../src/gen/mesh/v1/workflow.js";
import { type AuditFinding, RedisAudit } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { outcomeOfChildren } from "../../../../src/queue/redis/steps/awaited-children.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  type CommandKind,
  completed,
  dead,
  definition,
  drop,
  expire,
  failed,
  finish,
  overdue,
  retry,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { child } from "./every-key-kind.js";
import { taskOf } from "./fresh-redis.js";
import { type LoggedRedis, stateOf, withTwoRedis } from "./stored-content.js";

const { PENDING, SCHEDULED, DEAD, CANCELLED } = TaskStatus;
const twoRedis = withTwoRedis();
const signal = new AbortController().signal;
const EXPIRE_DEAD = expire(100, { status: DEAD, endedBeforeMs: 0, maxCount: 0 });

async function freshRedis(): Promise<LoggedRedis> {
  const fresh = await twoRedis(0);
  fresh.log.version = 9;
  return fresh;
}

const statusOf = async (log: AppliedLog, id: string): Promise<TaskStatus | undefined> =>
  (await log.reader.getStates([id])).get(id)?.status;

const kill = (log: AppliedLog, id: string, message?: string) =>
  log.append([assign([id]), finish(dead(id, log.lastIndex + 1, message))]);

function suspend(taskId: string, fence: number, fields: Partial<Suspension>): CommandKind {
  const suspension = { ...Suspension.decode(new Uint8Array()), knownEvents: 0, ...fields };
  const release = { taskId, fence, reason: AttemptOutcome.SUSPENDED, cause: "", runAtMs: 0 };
  return { $case: "release", value: { releases: [{ ...release, suspension }] } };
}

function record(taskId: string, fence: number, fields: Parameters<typeof factOf>[0]): CommandKind {
  const fact = factOf({ sequence: 1, ...fields });
  const step = { taskId, fence, kind: StepKind.FACT, name: `${fence}:1`, value: "", fact };
  return { $case: "recordSteps", value: { steps: [step] } };
}

const undoableStep = (id: string, fence: number): CommandKind =>
  record(id, fence, {
    type: FactType.COMPLETED,
    kind: CallKind.STEP,
    name: "charge",
    reversal: Reversal.UNDO,
  });

/** Checks the indexes, and that a snapshot restores the same state. Returns the restored copy. */
async function verifiedCopy(original: LoggedRedis): Promise<AppliedLog> {
  const { redis, log } = original;
  const content: DumpPiece[] = [];
  for await (const piece of (await RedisDump.begin({ redis, keys: log.keys }))?.pieces() ?? [])
    content.push(piece);
  const copy = await twoRedis(1);
  await new RedisRestorer(copy.redis, log.keys).restore(
    { index: log.lastIndex, term: 1, content },
    { foundIndex: 0, leaderTerm: 1, signal },
  );
  expect((await stateOf(copy)).tasks).toEqual((await stateOf(original)).tasks);
  const findings: AuditFinding[] = [];
  for (const one of [original, copy]) {
    const onFinding = (finding: AuditFinding): number => findings.push(finding);
    await new RedisAudit({ redis: one.redis, keys: log.keys, onFinding }).checkAll(signal);
  }
  expect(findings).toEqual([]);
  return copy.log;
}

describe("onDead", () => {
  const alert = definition("", {
    type: "alert",
    queue: "ops",
    data: "",
    priority: 9,
    deadlineMs: 500,
    createdAtMs: 0,
    runAtMs: 0,
  });
  const watched = (id: string, fields?: Partial<TaskDefinition>): TaskDefinition =>
    definition(id, { onDead: "alert", alert, ...fields });

  async function alertsOf(log: AppliedLog): Promise<Task[]> {
    const query = { queues: ["ops"], limit: 100, waitLimitMs: Infinity };
    const { ids } = await log.reader.listIds(query);
    return Promise.all(ids.map((id) => taskOf(log, id)));
  }

  it("submits the alert in the entry of the death, with the task and its error", async () => {
    const fresh = await freshRedis();
    const { log } = fresh;
    await log.append(submit(watched("a", { concurrencyKey: "äcme" })));
    const message = `"quoted"\n/ ✓ ${"x".repeat(600)}`;
    const { promoted } = await kill(log, "a", message);
    const [task] = await alertsOf(log);
    expect(promoted).toMatchObject([{ id: task?.id, type: "alert", queue: "ops", priority: 9 }]);
    expect(isUlid(task?.id ?? "")).toBe(true);
    expect(task).toMatchObject({ status: PENDING, createdAtMs: AT_MS, deadlineAtMs: AT_MS + 500 });
    expect(JSON.parse(task?.data ?? "")).toEqual({
      ...{ id: "a", type: "process", queue: "default", concurrencyKey: "äcme" },
      error: { name: "Error", message },
    });
    await verifiedCopy(fresh);
  });

  it("submits one for each death, and the same ones in a replay", async () => {
    const fresh = await freshRedis();
    const { log } = fresh;
    await log.append(submit(watched("a"), watched("late", { deadlineMs: 1 })));
    const death = finish(dead("a", 2));
    await log.append([submit("other"), assign(["a"]), death, death, overdue("late")], AT_MS + 5);
    await log.append(retry("a"));
    await kill(log, "a");
    const alerts = await alertsOf(log);
    expect(alerts.map(({ alertFor }) => alertFor).sort()).toEqual(["a", "a", "late"]);
    const states = await log.reader.getStates(["other", ...alerts.map(({ id }) => id)]);
    expect(new Set(Array.from(states.values(), ({ sequence }) => sequence)).size).toBe(4);
    const replay = await twoRedis(1);
    await replay.log.applier.apply(log.entries);
    expect(await stateOf(replay)).toEqual(await stateOf(fresh));
  });

  it("submits none for a failed attempt or a cancellation", async () => {
    const { log } = await freshRedis();
    await log.append([submit(watched("a")), assign(["a"]), finish(failed("a", 1, AT_MS))]);
    await log.append(cancel("a"));
    expect(await alertsOf(log)).toEqual([]);
  });

  it("waits for the end of a rollback", async () => {
    const { log } = await freshRedis();
    await log.append([submit(watched("a")), assign(["a"]), undoableStep("a", 1)]);
    await log.append(finish(dead("a", 1, "declined")));
    expect(await alertsOf(log)).toEqual([]);
    await log.append([assign(["a"]), suspend("a", 3, { rolledBack: true, snoozeMs: 0 })]);
    expect((await alertsOf(log)).map(({ data }) => data)).toEqual([
      expect.stringContaining('"message":"declined"'),
    ]);
  });
});

describe("a parent with bound children", () => {
  const bound = (id: string, fields?: Partial<TaskDefinition>): TaskDefinition =>
    child(id, "p", { onParentFailure: OnParentFailure.CANCEL, ...fields });
  const swept = (readAt: number): CommandKind => ({
    $case: "settle",
    value: { limit: 0, swept: { ids: ["p"], readAt } },
  });

  it("is unswept from its death or retry until a sweep that has seen it", async () => {
    const fresh = await freshRedis();
    const { log } = fresh;
    await log.append(submit("p", bound("c"), "plain", child("free", "plain")));
    expect((await kill(log, "p")).sweeps).toEqual(["p"]);
    expect((await kill(log, "plain")).sweeps).toBeUndefined();
    expect(await (await verifiedCopy(fresh)).reader.family.unswept(10)).toEqual(["p"]);
    await log.append([retry("p"), swept(3)]);
    expect(await log.reader.family.unswept(10)).toEqual(["p"]);
    await log.append(swept(4));
    expect(await log.reader.family.unswept(10)).toEqual([]);
    await verifiedCopy(fresh);
  });

  it("is unswept once its rollback starts", async () => {
    const { log } = await freshRedis();
    await log.append([submit("p", bound("c")), assign(["p"]), undoableStep("p", 1)]);
    expect((await log.append(finish(dead("p", 1)))).sweeps).toEqual(["p"]);
  });

  it("cancels a bound child that arrives after its death", async () => {
    const { log } = await freshRedis();
    await log.append(submit("p"));
    await kill(log, "p");
    const placement = { late: true, ordered: false, parentOrdered: false };
    await log.append(submit(bound("c", { placement }), child("free", "p", { placement })));
    expect(await taskOf(log, "c")).toMatchObject({
      status: CANCELLED,
      error: { name: "ParentFailed" },
    });
    expect(await statusOf(log, "free")).toBe(PENDING);
    expect((await log.append(retry("p"))).sweeps).toEqual(["p"]);
  });
});

describe("failFast", () => {
  async function waiting(failFast: boolean): Promise<AppliedLog> {
    const { log } = await freshRedis();
    await log.append([
      submit("p", ...["a", "b", "c"].map((id) => child(id, "p"))),
      assign(["p"]),
      record("p", 1, { type: FactType.STARTED, kind: CallKind.CHILDREN, name: "w", failFast }),
      suspend("p", 1, { children: true, failFast }),
    ]);
    await log.append([assign(["a"]), finish(completed("a", 2))]);
    expect(await statusOf(log, "p")).toBe(SCHEDULED);
    await kill(log, "b");
    return log;
  }

  async function outcomeOf({ reader }: AppliedLog): Promise<unknown> {
    const stored = await reader.getJournal("p");
    const call = stored?.journal.calls[0];
    if (stored === undefined || call === undefined) throw new Error("no journal");
    const outcome = await outcomeOfChildren(reader, stored, call, { index: 3, atMs: AT_MS });
    return outcome && JSON.parse(outcome.value);
  }

  it("ends the wait at the first dead child, also if that precedes the suspension", async () => {
    const log = await waiting(true);
    expect(await statusOf(log, "p")).toBe(PENDING);
    expect(await outcomeOf(log)).toEqual({
      ...{ total: 3, completed: 1, dead: 1, cancelled: 0 },
      ...{ index: 3, failed: { b: "dead" } },
    });
    await log.append([assign(["p"]), suspend("p", 4, { children: true, failFast: true })]);
    expect(await statusOf(log, "p")).toBe(PENDING);
  });

  it("is off by default", async () => {
    const log = await waiting(false);
    expect(await statusOf(log, "p")).toBe(SCHEDULED);
    expect(await outcomeOf(log)).toBeUndefined();
  });
});

describe("a dead task of an ordered key", () => {
  const keyed = (id: string, fields?: Partial<TaskDefinition>): TaskDefinition =>
    definition(id, { concurrencyKey: "k", ...fields });
  const headOf = async (log: AppliedLog): Promise<string | undefined> =>
    (await log.reader.keyHeads([{ queue: "default", key: "k" }]))[0]?.task.id;

  async function blocked(...later: TaskDefinition[]): Promise<LoggedRedis> {
    const fresh = await freshRedis();
    fresh.log.orderedQueues = ["default"];
    await fresh.log.append(submit(keyed("deposit"), ...later));
    await kill(fresh.log, "deposit");
    return fresh;
  }

  it("stays the head, also in a snapshot and past its retention", async () => {
    const fresh = await blocked(keyed("withdrawal"));
    await fresh.log.append(EXPIRE_DEAD);
    for (const log of [fresh.log, await verifiedCopy(fresh)]) {
      expect(await headOf(log)).toBe("deposit");
      expect(await log.reader.deadHeads(10)).toEqual(["deposit"]);
    }
  });

  it.each([
    ["retry", retry("deposit"), "deposit"],
    ["drop", drop("deposit"), "withdrawal"],
    ["cancellation", cancel("deposit"), "withdrawal"],
  ])("frees the key after a %s", async (_, command, head) => {
    const fresh = await blocked(keyed("withdrawal"));
    await fresh.log.append(EXPIRE_DEAD);
    const { releasedKeys, promoted } = await fresh.log.append(command);
    expect([...releasedKeys, ...promoted]).toHaveLength(1);
    expect(await headOf(fresh.log)).toBe(head);
    expect(await fresh.log.reader.deadHeads(10)).toEqual([]);
    await verifiedCopy(fresh);
  });

  it("expires if only dead tasks follow it", async () => {
    const fresh = await blocked(keyed("late", { deadlineMs: 1 }));
    await fresh.log.append([overdue("late"), EXPIRE_DEAD], AT_MS + 5);
    expect(await headOf(fresh.log)).toBeUndefined();
    expect(await fresh.log.reader.deadHeads(10)).toEqual([]);
  });

  it("holds nothing if it died before its queue was ordered, or in an earlier release", async () => {
    const { log } = await freshRedis();
    await log.append(submit(keyed("deposit"), keyed("withdrawal")));
    await kill(log, "deposit");
    expect(await headOf(log)).toBe("withdrawal");
  });

  it("can be cancelled while its parent needs it", async () => {
    const fresh = await blocked();
    const { log } = fresh;
    await log.append([drop("deposit"), submit("p", child("c", "p", { concurrencyKey: "k" }))]);
    await kill(log, "c");
    const [head] = await log.reader.keyHeads([{ queue: "default", key: "k" }]);
    expect(head?.releasedBy).toBe("cancel");
    await log.append(cancel("c"));
    expect((await taskOf(log, "p")).children).toMatchObject({ total: 1, dead: 0, cancelled: 1 });
    await verifiedCopy(fresh);
  });

  it("leaves the decision to a parent whose turn it has borrowed", async () => {
    const { log } = await freshRedis();
    log.orderedQueues = ["default"];
    const placement = { late: false, ordered: true, parentOrdered: true };
    const children = ["a", "b"].map((id) => child(id, "p", { concurrencyKey: "k", placement }));
    await log.append([submit(keyed("p"), ...children), assign(["p"])]);
    await log.append(suspend("p", 1, { children: true }));
    await kill(log, "a");
    expect(await headOf(log)).toBe("b");
  });
});
