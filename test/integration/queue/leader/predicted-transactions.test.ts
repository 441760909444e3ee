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

async function send(
  changes: Change[],
  fields: Partial<Transaction> = {},
  sequence = ++lastSequence,
) {
  const transactions = [
    { queue: QUEUE, conditions: [], attempt: undefined, ordered: false, changes, ...fields },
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

test.for([
  [6, ["transact,assign"]],
  [5, ["transact", "assign"]],
] as const)(
  "in mesh version %i, a plain addition starts with the entries %j",
  async ([version, entries]) => {
    scripted.version = version;
    scripted.attach("n1", 100);
    await run(ADD);

    for (let number = 2; number <= 30; number += 1) {
      const count = scripted.entries.length;
      expect(await run(ADD)).toMatchObject({ applied: true, number });
      expect(commandsSince(count)).toEqual(entries);
      expect(runningIds().at(-1)).toBe(numberedTaskId(PREFIX, number));
    }
  },
);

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

  await Promise.all([send([submit(earlierId, "custom")]), run(ADD)]);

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
