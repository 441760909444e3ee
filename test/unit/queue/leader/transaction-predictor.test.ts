// Each case differs from a predicted transaction in one respect. The queue simulation compares predictions with Redis,
// but reaches some of these cases only by chance.
import { describe, expect, test } from "vitest";
import { numberedTaskId } from "../../../../src/contract/input/identifiers.js";
import type { Command, LoggedTransaction } from "../../../../src/gen/mesh/v1/command.js";
import { KeyScope, type TaskDefinition, TaskState } from "../../../../src/gen/mesh/v1/task.js";
import type { Change, EditChange, SubmitChange } from "../../../../src/gen/mesh/v1/transaction.js";
import { keyedAdditionOf } from "../../../../src/queue/leader/scheduler/keyed-additions.js";
import { TransactionPredictor } from "../../../../src/queue/leader/scheduler/transaction-predictor.js";
import type { ApplyOutcome } from "../../../../src/queue/redis/apply/apply-outcome.js";
import { taskSequence } from "../../../../src/queue/state/committed-entry.js";
import { type PendingTask, placeOfSubmission } from "../../../../src/queue/task/pending-task.js";
import { NOW_MS, runningTask, taskDefinition } from "../../../support/queue-fixtures.js";
import { changes, childOf, conditions, idOf } from "../../../support/transactions.js";

type Fields = Partial<LoggedTransaction>;

const [QUEUE, PREFIX] = ["default", "0123456789ABCDEF"];
const FIRST_INDEX = 10;

function submit(fields: Partial<TaskDefinition> = {}, listing: Partial<SubmitChange> = {}): Change {
  const task = { $case: "definition", value: taskDefinition(idOf(1), fields) } as const;
  return changes.submit({}, { task, externalId: "own", ...listing });
}

const doing = (...list: Change[]): Fields => ({ changes: list });
const ending = ($case: string, value: object): Fields =>
  ({ ending: { $case, value: { fence: 1, ...value } } }) as Fields;
const finishing = (...list: Change[]): Fields => ({ ...ending("finish", {}), changes: list });
const command = ($case: string, value = {}): Command => ({ kind: { $case, value } }) as Command;
const nativeSubmission = (id: string) => command("submit", { tasks: [taskDefinition(id)] });
const keyed = (n: number): Fields =>
  doing(
    changes.branch(
      [],
      [
        changes.increment("keyed"),
        changes.branch([conditions.task({ uniqueKey: `key-${n}` })], [], true),
        submit({ id: idOf(n), uniqueKey: `key-${n}`, keyScope: KeyScope.QUEUE }),
      ],
    ),
  );

const ADD = doing(changes.increment("counter"), submit({ id: PREFIX }, { numbered: true }));
const NOTICE = doing(changes.publish("notice"));
const EDIT = changes.edit(idOf(1), { rank: 1 });
const HAS_BACKLOG = conditions.anyTask(TaskState.PENDING);
const REPORT: Change = {
  kind: { $case: "report", value: { tag: 7, task: undefined, variable: undefined } },
};
const REPORT_BACKLOG = changes.branch([HAS_BACKLOG], [REPORT]);

const RUNNING = runningTask(idOf(1), FIRST_INDEX, { place: placeOfSubmission(0, 1, 0) });

/** A new leader, after another session has added job 1. */
class Leader {
  readonly pending: PendingTask[] = [];
  readonly closedQueues = new Set<string>();
  hasBacklog = true;
  index = FIRST_INDEX;
  /** The entry that Redis had applied when the keys were probed. */
  probedIndex = FIRST_INDEX;
  readonly predictor = new TransactionPredictor({
    pending: { add: (task) => void this.pending.push(task), hasListedTask: () => this.hasBacklog },
    gates: this,
    table: new Map([[RUNNING.assignment.taskId, RUNNING]]),
  });

  constructor() {
    this.predictor.beginEntry(this.index, NOW_MS);
    this.call(ADD, { session: "other", sequence: 1 });
    this.apply({ newCalls: [true], checkedNumbers: [1] });
  }

  /** Adds a call to the current entry, and returns the predicted result of its first transaction. */
  call(fields: Fields | Fields[], { session = "", sequence = 0, closesQueues = false } = {}) {
    const empty = { queue: QUEUE, conditions: [], ending: undefined, changes: [] };
    const transactions = [fields].flat().map((one) => ({ ...empty, ...one }));
    const probed = transactions.map((one) => {
      const addition = keyedAdditionOf(one, NOW_MS);
      return addition && { ...addition, probe: { index: this.probedIndex, counter: 50 } };
    });
    const call = { transactions, session, sequence, settledThrough: 0 };
    return this.predictor.predict(call, closesQueues, probed, this.predictor.requeuesOf(call))?.[0];
  }

  /** Reports the outcome of the current entry, and begins the next. */
  apply(outcome: Partial<ApplyOutcome> = {}): void {
    this.predictor.redisReached(this.index - 1);
    this.predictor.handleOutcome({ index: this.index, ...outcome } as ApplyOutcome);
    this.predictor.redisReached(this.index);
    this.predictor.backlogLoaded(this.index);
    this.predictor.beginEntry(++this.index, NOW_MS);
  }
}

describe.for([
  ["a numbered addition", ADD],
  ["a keyed addition", keyed(2)],
  ["a submission", doing(submit())],
] as const)("%s", ([, transaction]) => {
  /** @param earlier the session's calls in this term, each with whether Redis has reported it as new */
  function predict(sequence: number, ...earlier: [sequence: number, isNew?: boolean][]) {
    const leader = new Leader();
    for (const [position, [sent, isNew]] of earlier.entries()) {
      leader.call(ADD, { session: "other", sequence: 2 + position });
      leader.call(NOTICE, { session: "own", sequence: sent });
      leader.apply(isNew === undefined ? {} : { newCalls: [true, isNew] });
    }
    return leader.call(transaction, { session: "own", sequence });
  }

  test("is predicted once Redis has reported an earlier call of its session as new", () => {
    expect(predict(3, [2, true])).toMatchObject({ applied: true });
    expect(predict(3, [2, true], [2, false])).toMatchObject({ applied: true });
  });

  test("is not predicted if an earlier leader may have logged it", () => {
    expect(predict(1)).toBeUndefined();
    expect(predict(2)).toBeUndefined();
    expect(predict(3, [2])).toBeUndefined();
    expect(predict(3, [2, false])).toBeUndefined();
  });

  test("is not predicted if this leader has logged it", () => {
    expect(predict(2, [2, true])).toBeUndefined();
    expect(predict(3, [2, true], [3, true], [2, false])).toBeUndefined();
  });
});

describe("a numbered addition", () => {
  const elsewhere = (fields: Fields) => (leader: Leader) => leader.call({ ...fields, queue: "b" });
  const logging = (one: Command) => (leader: Leader) => leader.predictor.recordCommands([one]);

  test.for<[string, (leader: Leader) => unknown]>([
    ["a submission to its queue", elsewhere(doing(submit()))],
    ["a child", elsewhere(doing(submit({ queue: "b" }, { parentage: childOf(idOf(2)) })))],
    ["an edit in a branch", elsewhere(doing(changes.branch([], [REPORT, EDIT])))],
    ["a cancellation", elsewhere(doing(changes.cancel(idOf(1))))],
    ["a deletion", elsewhere(doing(changes.delete(idOf(1))))],
    ["a trim", elsewhere(doing(changes.trim({})))],
    ["a release", elsewhere(ending("release", {}))],
    ["a retry", elsewhere(ending("finish", { outcome: { $case: "retry" } }))],
    ["a finish that submits", elsewhere(finishing(submit({ queue: "b" })))],
    ["a finish that edits", elsewhere(finishing(EDIT))],
    ["a finish that cancels", elsewhere(finishing(changes.cancel(idOf(1))))],
    ["a call that closes queues", (leader) => leader.call(NOTICE, { closesQueues: true })],
    ["a promotion", logging(command("promote"))],
  ])("is not predicted after %s until the backlog is read", ([, disturb]) => {
    const leader = new Leader();
    disturb(leader);
    expect(leader.predictor.needsOutcome).toBe(true);
    leader.predictor.backlogLoaded(leader.index - 1);
    expect([leader.call(ADD), leader.pending]).toEqual([undefined, []]);

    leader.apply();

    expect([leader.call(ADD)?.number, leader.predictor.needsOutcome]).toEqual([3, false]);
  });

  test.for<[string, (leader: Leader) => unknown]>([
    ["a task has taken one of its IDs", logging(nativeSubmission(numberedTaskId(PREFIX, 2)))],
    ["an operation may have changed its counter", logging(command("operate"))],
  ])("is not predicted if %s", ([, disturb]) => {
    const leader = new Leader();
    disturb(leader);
    leader.apply();

    expect(leader.call(ADD)).toBeUndefined();
  });

  test("takes the position after the other submissions of its entry", () => {
    const leader = new Leader();
    leader.predictor.recordCommands([nativeSubmission(idOf(2)), command("finish")]);
    leader.call([doing(submit({ queue: "b" })), finishing(changes.delete(idOf(3))), ADD, ADD]);

    expect(leader.pending).toMatchObject(
      [2, 3].map((n) => ({
        id: numberedTaskId(PREFIX, n),
        sequence: taskSequence(leader.index, n),
      })),
    );
  });
});

describe("a keyed addition", () => {
  test("continues from the number of the previous one", () => {
    const leader = new Leader();

    expect([2, 3].map((n) => leader.call(keyed(n))?.number)).toEqual([51, 52]);
    expect(leader.pending.map(({ id }) => id)).toEqual([idOf(2), idOf(3)]);
  });

  test.for<[string, (leader: Leader) => unknown]>([
    ["an earlier leader's entry", (leader) => (leader.probedIndex = FIRST_INDEX - 2)],
    ["an addition of its key", (leader) => leader.call(keyed(2))],
    ["a native task", ({ predictor }) => predictor.recordCommands([nativeSubmission(idOf(3))])],
    ["an operation", ({ predictor }) => predictor.recordCommands([command("operate")])],
  ])("is not predicted if its probe is older than %s", ([, disturb]) => {
    const leader = new Leader();
    disturb(leader);
    leader.apply();

    expect(leader.call(keyed(2))).toBeUndefined();
  });
});

describe("a submission with its own ID", () => {
  test("is pending in its own entry, and takes no number", () => {
    const leader = new Leader();

    expect([2, 3].map((n) => leader.call(doing(submit({ id: idOf(n) })))?.number)).toEqual([0, 0]);
    expect(leader.pending.map(({ id }) => id)).toEqual([idOf(2), idOf(3)]);
  });

  test.for<[string, Change]>([
    ["it is delayed", submit({ runAtMs: NOW_MS + 1 })],
    ["it is not listed", submit({}, { externalId: undefined })],
    ["it is for another queue", submit({ queue: "b" })],
  ])("is pending only after Redis's report if %s", ([, change]) => {
    const leader = new Leader();

    expect([leader.call(doing(change))?.applied, leader.pending]).toEqual([true, []]);
  });

  test("is pending only once if it is repeated after its probe", () => {
    const leader = new Leader();
    leader.apply();
    leader.call([doing(submit()), doing(submit())]);

    expect(leader.pending.map(({ id }) => id)).toEqual([idOf(1)]);
  });
});

describe("a failed attempt", () => {
  const moving = (fields: Partial<EditChange> = {}, id = idOf(1)): Change =>
    changes.edit(id, { placement: { kind: { $case: "front", value: false } }, ...fields });
  const failing = (...list: Change[]): Fields => ({
    ...ending("finish", { taskId: idOf(1), fence: FIRST_INDEX, outcome: { $case: "retry" } }),
    changes: list,
  });

  test("is pending in its own entry, behind the tasks that the entry adds", () => {
    const leader = new Leader();
    leader.call([failing(moving(), changes.publish("notice")), NOTICE]);
    leader.call(ADD);

    const [requeued, added] = leader.pending;
    expect(requeued).toMatchObject({ id: idOf(1), attempts: 1, resumed: true });
    expect(String(requeued.place) > String(added.place)).toBe(true);
    expect(leader.predictor.needsOutcome).toBe(false);
  });

  test.for<[string, Fields | Fields[]]>([
    ["it is not placed", failing()],
    ["it gets a rank", failing(moving({ rank: 3 }))],
    ["it is delayed", failing(moving({ placement: { kind: { $case: "runAtMs", value: 1 } } }))],
    ["it gets new data", failing(moving({ data: "1" }))],
    ["it leaves its parent", failing(moving({ detaches: true }))],
    ["another task is placed instead", failing(moving({}, idOf(2)))],
    ["another task is deleted", failing(moving(), changes.delete(idOf(2)))],
    ["only Redis knows an earlier change", [doing(EDIT), failing(moving())]],
  ])("is pending only after Redis's report if %s", ([, transactions]) => {
    const leader = new Leader();
    leader.call(transactions);

    expect([leader.pending, leader.predictor.needsOutcome]).toEqual([[], true]);
  });

  test.for([
    { rank: undefined, pending: 1 },
    { rank: 3, pending: 0 },
  ])("is predicted only if no rank was set while it ran: %o", ({ rank, pending }) => {
    const leader = new Leader();
    leader.call(doing(changes.branch([], [changes.edit({ uniqueKey: "any" }, { rank })])));
    leader.apply();
    leader.call(failing(moving()));

    expect(leader.pending).toHaveLength(pending);
  });
});

test.for<[string, Fields | Fields[]]>([
  ["a rejected transaction", { queue: "" }],
  ["a call with one uncertain transaction", [NOTICE, doing(EDIT)]],
  ["a conditional notice", { ...NOTICE, conditions: [HAS_BACKLOG] }],
  ["a notice with a write", doing(changes.publish("notice"), changes.increment("n"))],
  ["a conditional submission", { ...doing(submit()), conditions: [HAS_BACKLOG] }],
  ["a submission with a write", doing(submit(), changes.increment("n"))],
  ["a submission with a unique key", doing(submit({ uniqueKey: "key" }))],
  ["a submission with a parent", doing(submit({}, { parentage: childOf(idOf(2)) }))],
  ["a stale finish", { ...doing(submit()), ...ending("finish", { fence: 0 }) }],
  ["a report after an exit", finishing(changes.branch([], [], true), REPORT_BACKLOG)],
  ["a report outside a branch", finishing(REPORT)],
  ["two reports", finishing(changes.branch([HAS_BACKLOG], [REPORT, REPORT]))],
  ["a report of a task", finishing(changes.branch([HAS_BACKLOG], [changes.reportTask(idOf(1))]))],
  ["a report of a variable", finishing(changes.branch([], [changes.reportVariable("n")]))],
  ["a report of no backlog", finishing(changes.branch([conditions.not(HAS_BACKLOG)], [REPORT]))],
  [
    "a report of delayed tasks",
    finishing(changes.branch([HAS_BACKLOG, conditions.anyTask(TaskState.DELAYED)], [REPORT])),
  ],
])("%s waits for Redis", ([, transactions]) => {
  expect(new Leader().call(transactions)).toBeUndefined();
});

test("a finish reports a backlog only if an open queue has a task in memory", () => {
  const [open, closed, empty] = [new Leader(), new Leader(), new Leader()];
  closed.closedQueues.add(QUEUE);
  empty.hasBacklog = false;

  const results = [open, closed, empty].map((leader) => leader.call(finishing(REPORT_BACKLOG)));

  expect(results).toMatchObject([{ reports: [{ tag: 7 }] }, undefined, undefined]);
});
