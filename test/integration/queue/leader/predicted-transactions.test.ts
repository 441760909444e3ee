// The leader may decide a transaction without Redis only if the result is certain.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { numberedTaskId } from "../../../../src/contract/input/identifiers.js";
import { TaskState } from "../../../../src/gen/mesh/v1/task.js";
import type { Change, Transaction } from "../../../../src/gen/mesh/v1/transaction.js";
import { problemFrom } from "../../../../src/rpc/transport/status.js";
import {
  hasTaskIn,
  increment,
  publish,
  report,
  variableRef,
  when,
  write,
} from "../../../../src/sdk/bullmq/changes.js";
import { submission } from "../../../support/queue-fixtures.js";
import { changes, idOf, transaction } from "../../../support/transactions.js";
import { ScriptedLeader, withRedis } from "./scripted-leader.js";

const [QUEUE, PREFIX] = ["default", "0123456789ABCDEF"];
const COUNTER = variableRef(QUEUE, "last-id");
const ADD = [increment(COUNTER), submit(PREFIX)];
let scripted: ScriptedLeader;
let lastSequence: number;

withRedis();
beforeEach(async () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  [scripted, lastSequence] = [new ScriptedLeader(), 0];
  await scripted.quiesce();
});
afterEach(async () => {
  await scripted.close();
  vi.useRealTimers();
});

function submit(id: string, externalId?: string): Change {
  const task = { $case: "request", value: submission({ id }) } as const;
  const value = {
    task,
    numbered: !externalId,
    externalId,
    rank: 0,
    placement: undefined,
    parentage: undefined,
  };
  return { kind: { $case: "submit", value } };
}

async function send(list: Change[], fields: Partial<Transaction> = {}, sequence = ++lastSequence) {
  const transactions = [
    { queue: QUEUE, conditions: [], attempt: undefined, ordered: false, changes: list, ...fields },
  ];
  const request = { transactions, session: "session", sequence, settledThrough: sequence - 1 };
  return (await scripted.leader.transactions.transact(request, problemFrom)).results[0];
}

async function run(...args: Parameters<typeof send>) {
  const [result] = await Promise.all([send(...args), scripted.quiesce()]);
  await scripted.advance(20);
  await scripted.quiesce();
  return result;
}

const commandsSince = (count: number) =>
  scripted.entries
    .slice(count)
    .map(({ batch }) => batch?.commands.map(({ kind }) => kind?.$case).join());
const runningIds = () => [...scripted.table.tasks()].map(({ assignment }) => assignment.taskId);

test("a plain addition starts in its own entry", async () => {
  scripted.attach("n1", 100);
  await run(ADD);

  for (let number = 2; number <= 30; number += 1) {
    const count = scripted.entries.length;
    expect(await run(ADD)).toMatchObject({ applied: true, number });
    expect(commandsSince(count)).toEqual(["transact,assign"]);
    expect(runningIds().at(-1)).toBe(numberedTaskId(PREFIX, number));
  }
});

test("one entry ends an attempt, publishes a held notice and assigns the next task", async () => {
  scripted.attach("n1", 1);
  await run([...ADD, ...ADD]);

  for (const tags of [[7], []]) {
    const count = scripted.entries.length;
    const [taskId = ""] = runningIds();
    const fence = scripted.table.get(taskId)?.fence ?? 0;
    const notice = send([publish(QUEUE, [])], { mayWait: true });
    await scripted.advance(10);
    const attempt = {
      taskId,
      fence,
      startedAtMs: 0,
      outcome: { $case: "completed", value: "1" },
    } as const;
    const result = await run([when([hasTaskIn(TaskState.PENDING)], report(7))], { attempt });

    expect(result?.reports.map(({ tag }) => tag)).toEqual(tags);
    expect(await notice).toMatchObject({ applied: true });
    expect(commandsSince(count)).toEqual([`transact,transact${tags.length > 0 ? ",assign" : ""}`]);
  }
});

test("the leader holds a predicted task exactly as Redis has stored it", async () => {
  await run(ADD);
  scripted.submit(submission({ delayMs: 60_000 }));
  await run([...ADD, ...ADD]);
  const stored = await scripted.reader.pendingHeads([{ queue: QUEUE, priority: 5 }], 3);
  scripted.attach("n1", 3);
  await scripted.quiesce();

  expect([...scripted.table.tasks()].map(({ assignment }) => assignment)).toMatchObject(
    stored.map(({ id, place, sequence }) => ({ taskId: id, place, sequence })),
  );
  expect(stored).toHaveLength(3);
});

test("a held notice gets its own entry after 50 ms", async () => {
  const count = scripted.entries.length;
  void send([publish(QUEUE, [])], { mayWait: true });
  await scripted.quiesce();
  await scripted.advance(50);
  await scripted.quiesce();

  expect(commandsSince(count)).toEqual(["transact"]);
});

/** Sends a notice that may wait, in a session of its own. */
function broadcast(session: string, maxWaitMs: number, text = "heartbeat") {
  const one = transaction(QUEUE, [changes.publish(text)], { mayWait: true, maxWaitMs });
  const request = { transactions: [one], session, sequence: 1, settledThrough: 0 };
  return scripted.leader.transactions.transact(request, problemFrom);
}

async function wait(ms: number): Promise<void> {
  await scripted.quiesce();
  await scripted.advance(ms);
  await scripted.quiesce();
}

test.for([30, 1_000])("the heartbeats of %i workers take three entries in 2 s", async (workers) => {
  const count = scripted.entries.length;
  const sent = [];
  for (let step = 0; step < 10; step += 1) {
    for (let worker = 0; worker < workers / 10; worker += 1)
      sent.push(broadcast(`worker-${step}-${worker}`, 666));
    await wait(200);
  }
  await wait(666);

  expect(commandsSince(count)).toHaveLength(3);
  for (const { results } of await Promise.all(sent)) expect(results[0]?.applied).toBe(true);
});

test.for([
  { waitsMs: [600, 50], dueMs: 50 },
  { waitsMs: [50, 600], dueMs: 50 },
  { waitsMs: [60_000, 60_000], dueMs: 1_000 },
])("notices that may wait $waitsMs ms share an entry after $dueMs ms", async (row) => {
  const count = scripted.entries.length;
  for (const [worker, ms] of row.waitsMs.entries()) void broadcast(`worker-${worker}`, ms);
  await wait(row.dueMs - 1);
  expect(commandsSince(count)).toEqual([]);

  await wait(1);
  expect(commandsSince(count)).toEqual(["transact,transact"]);
});

test("held notices do not delay another call, and precede it", async () => {
  const count = scripted.entries.length;
  void broadcast("worker", 1_000);
  await wait(1);
  await Promise.all([send([publish(QUEUE, [])]), scripted.quiesce()]);

  const sessions = scripted.entries
    .slice(count)
    .map(({ batch }) =>
      batch?.commands.map(({ kind }) => kind?.$case === "transact" && kind.value.session.trim()),
    );
  expect(sessions).toEqual([["worker", "session"]]);
});

test("the hold ends with a session's fifth call", async () => {
  const count = scripted.entries.length;
  const sendHeld = () => send([publish(QUEUE, [])], { mayWait: true, maxWaitMs: 1_000 });
  for (let call = 0; call < 4; call += 1) void sendHeld();
  await wait(1);
  expect(commandsSince(count)).toEqual([]);

  await Promise.all([sendHeld(), scripted.quiesce()]);
  expect(commandsSince(count)).toHaveLength(1);
});

test.for([
  ["small calls that fill an entry", 150, 4_000],
  ["a large call", 1, 100_000],
] as const)("the leader does not hold %s", async ([, calls, length]) => {
  const count = scripted.entries.length;
  for (let call = 0; call < calls; call += 1)
    void broadcast(`worker-${call}`, 1_000, "x".repeat(length));
  await wait(1);

  expect(commandsSince(count)).not.toEqual([]);
});

test("a task with its own ID is assigned in the entry that adds it", async () => {
  scripted.attach("n1", 100);
  await run([submit(idOf(1), "message")]);
  const count = scripted.entries.length;

  expect(await run([submit(idOf(2), "message")])).toMatchObject({ applied: true, number: 0 });
  expect(commandsSince(count)).toEqual(["transact,assign"]);
  expect(runningIds()).toEqual([idOf(1), idOf(2)]);
});

test("a submission with a taken ID does not start that task", async () => {
  scripted.attach("n1", 100);
  await run([submit(idOf(1), "message")]);
  scripted.submit(submission({ id: idOf(2), delayMs: 60_000 }));
  await scripted.quiesce();

  await run([submit(idOf(2), "message")]);

  expect(runningIds()).toEqual([idOf(1)]);
});

test.for([false, true])("a resend takes no number (new leader: %s)", async (changesLeader) => {
  scripted.attach("n1", 100);
  await run(ADD);
  await run(ADD);
  if (changesLeader) await scripted.changeLeader(0).then(() => scripted.quiesce());

  const results = [await run(ADD, {}, 2), await run(ADD, {}, 2), await run(ADD), await run(ADD)];

  expect(results.map((result) => result?.number)).toEqual([2, 2, 3, 4]);
  expect(runningIds()).toHaveLength(4);
});

test("a counter that is replaced or expires is not predicted", async () => {
  await run(ADD);
  await run([write(COUNTER, { $case: "counter", value: 50 }, { ttlMs: 500 })]);
  expect(await run(ADD)).toMatchObject({ number: 51 });
  await scripted.advance(500);

  expect(await run(ADD)).toMatchObject({ number: 1 });
});

test("an addition does not start the task that already has its ID", async () => {
  scripted.attach("n1", 100);
  await run(ADD);
  scripted.submit(submission({ id: numberedTaskId(PREFIX, 3), delayMs: 60_000 }));
  await scripted.quiesce();

  for (let count = 0; count < 3; count += 1) await run(ADD);

  expect(runningIds()).toEqual([1, 2, 4].map((number) => numberedTaskId(PREFIX, number)));
});

test("a plain addition does not overtake one that waits for Redis", async () => {
  scripted.attach("n1", 2);
  await run(ADD);
  const earlierId = "0".repeat(26);

  await Promise.all([send([submit(earlierId, "custom"), publish(QUEUE, [])]), run(ADD)]);

  expect(runningIds()).toEqual([numberedTaskId(PREFIX, 1), earlierId]);
});

test("a task can depend on an acknowledged one that Redis does not have yet", async () => {
  scripted.pause(QUEUE, true);
  await run(ADD);
  const id = "0".repeat(26);
  const acknowledged = send([submit(id, "message")]);
  await scripted.advance(0);
  scripted.commit();
  await acknowledged;
  const wasStored = scripted.isStored(id);

  const results = scripted.leader.submissions.submit({
    items: [submission({ after: [id] })],
    resend: false,
  });
  await scripted.quiesce();

  expect([await wasStored, await scripted.isStored(id)]).toEqual([false, true]);
  expect((await results)[0]?.outcome?.$case).toBe("submitted");
});
