// Series of additions whose numbers the leader predicts, mixed with everything that must stop it from predicting.
// Any client can send these transactions, although BullMQ sends only a few of them.
import { ulid } from "ulid";
import { numberedTaskId } from "../../../../src/contract/input/identifiers.js";
import { TaskState } from "../../../../src/gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import type {
  Change,
  IncrementChange,
  SubmitChange,
  Transaction,
} from "../../../../src/gen/mesh/v1/transaction.js";
import {
  changes,
  childOf,
  conditions,
  ending,
  outcomes,
  placements,
  transaction,
} from "../../../support/transactions.js";
import type { Prng } from "../../raft/prng.js";
import { arm } from "../faults.js";
import { variableName } from "../model/tasks.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, oneOf, payload } from "./action.js";
import type { Handler } from "./handlers.js";
import { sendOnce, type Session } from "./session.js";
import { cancel, change, submission } from "./tasks.js";

export const COUNTER_QUEUES = ["n1", "n2"] as const;
export const KEY = "counter";
const INVALID = changes.set("x", "1", { ttlMs: 0 });
const HAS_BACKLOG = conditions.anyTask(TaskState.PENDING);

const prefixOf = (queue: string): string => queue.toUpperCase().padStart(16, "0");
const report = (tag: number): Change => ({
  kind: { $case: "report", value: { tag, task: undefined, variable: undefined } },
});

/** Builds and sends the transactions of one queue. */
export class Producer {
  session: Session;
  readonly otherQueue: string;
  /** The labels that its tasks require. */
  requires: string[] = [];

  constructor(
    readonly world: World,
    readonly random: Prng,
    readonly queue: string,
  ) {
    this.session = world.client.session(random);
    this.otherQueue = queue === "n1" ? "n2" : "n1";
  }

  /** The counter's committed value. */
  get value(): number {
    return Number(this.world.model.tasks.variable(variableName(this.queue, "", KEY))?.text) || 0;
  }

  /** An ID that the counter will soon reach. */
  upcomingId(): string {
    return numberedTaskId(
      prefixOf(this.queue),
      this.value + this.random.between(2, oneOf(this.random, 5, 14)),
    );
  }

  submit(fields: Partial<SubmitTaskRequest> = {}, listing: Partial<SubmitChange> = {}): Change {
    const request = {
      id: ulid(),
      type: "plain",
      data: payload(this.random),
      requires: this.requires,
      ...fields,
    };
    return changes.submit(request, {
      externalId: "own",
      rank: oneOf(this.random, 0, 0, 0, 1),
      ...listing,
    });
  }

  addition(
    increment: Partial<IncrementChange> = {},
    fields: Partial<SubmitTaskRequest> = {},
    listing: Partial<SubmitChange> = {},
  ): Change[] {
    return [
      changes.increment(KEY, increment),
      this.submit(
        { id: prefixOf(this.queue), ...fields },
        { numbered: true, externalId: undefined, ...listing },
      ),
    ];
  }

  pick() {
    return this.world.pick(
      this.random,
      (task) => task.isWaiting,
      ({ definition }) => definition.queue === this.queue,
    );
  }

  send(list: Change[], fields?: Partial<Transaction>) {
    return this.session.transact(transaction(this.queue, list, fields));
  }
}

type Step = (producer: Producer, random: Prng) => unknown;

const add: Step = (producer, random) =>
  producer.send([
    ...Array.from({ length: oneOf(random, 1, 1, 1, 2, 3) }, () => producer.addition()).flat(),
    ...oneOf(random, [], [changes.publish("added")]),
  ]);

/** Each differs from a plain addition in one respect. */
const OPTIONS: ((producer: Producer) => Parameters<Producer["addition"]>)[] = [
  () => [{ amount: 2 }],
  () => [{ key: "other" }],
  ({ otherQueue }) => [{ queue: otherQueue }],
  ({ otherQueue }) => [{}, { id: prefixOf(otherQueue) }],
  ({ otherQueue }) => [{}, { queue: otherQueue }],
  () => [{}, { uniqueKey: "n" }],
  () => [{}, { delayMs: 200 }],
  () => [{}, { id: ulid() }, { numbered: false, externalId: "own" }],
  () => [{}, {}, { placement: placements.front }],
  () => [{}, {}, { placement: placements.at(Date.now() + 100) }],
  (producer) => [{}, {}, { parentage: childOf(producer.pick()?.id ?? ulid()) }],
];

const addWith =
  (optionsOf: (typeof OPTIONS)[number]): Step =>
  (producer, random) => {
    const options = optionsOf(producer);
    const before = oneOf(
      random,
      [],
      producer.addition(),
      producer.addition(),
      producer.addition(...options),
    );
    return producer.send([...before, ...producer.addition(...options)]);
  };

/** Each moves the counter, or takes one of its IDs. */
const INTERFERENCES: ((producer: Producer) => Change)[] = [
  ({ queue, value }) => changes.set({ queue, key: KEY }, value + 20),
  ({ queue, value }) => changes.set({ queue, key: KEY }, Math.max(0, value - 2)),
  ({ queue }) => changes.set({ queue, key: KEY }),
  ({ queue, value, world: { profile } }) =>
    changes.set({ queue, key: KEY }, value + 20, {
      ttlMs: 5 * (profile.commitMs + profile.redisMs),
    }),
  ({ queue }) => changes.increment(KEY, { queue }),
  (producer) => producer.submit({ id: producer.upcomingId(), queue: producer.queue }),
];

const interfereWith =
  (changeOf: (typeof INTERFERENCES)[number]): Step =>
  (producer, random) => {
    const list = [changeOf(producer)];
    return producer.send(
      random.chance(0.3) ? [changes.branch([], list)] : list,
      maybe(random, 0.3, { queue: producer.otherQueue }),
    );
  };

/** Without anything else, each of these has a predicted result. */
const predictable = (producer: Producer, random: Prng): Change[] =>
  oneOf(random, producer.addition(), [producer.submit()], [changes.publish("notice")]).slice();

export const DISTURBANCES: Step[] = [
  ...OPTIONS.map(addWith),
  ...INTERFERENCES.map(interfereWith),
  (producer, random) =>
    producer.send(predictable(producer, random), {
      conditions: [conditions.variable(oneOf(random, KEY, "none", "none"))],
    }),
  (producer, random) =>
    producer.send([
      ...predictable(producer, random),
      oneOf(random, changes.reportVariable(KEY), changes.increment("other")),
    ]),
  (producer, random) =>
    producer.session.sendInvalid(
      transaction(producer.queue, [...predictable(producer, random), INVALID]),
    ),
  (producer, random) =>
    producer.send([producer.submit({ delayMs: maybe(random, 0.4, 5, 20) })], {
      ordered: random.chance(0.2),
    }),
  (producer) => producer.send([changes.publish("held")], { mayWait: true }),
  (producer, random) => {
    const other = new Producer(producer.world, random, producer.otherQueue);
    other.session = producer.session;
    return Promise.all([producer, other, producer].map((one) => add(one, random)));
  },
  (producer, random) => {
    const { id = ulid() } = producer.pick() ?? {};
    const placement = oneOf(random, placements.front, placements.back, placements.sorted(id));
    const ref = { id, states: oneOf(random, [], [TaskState.DELAYED, TaskState.DEAD]).slice() };
    return producer.send([
      oneOf(
        random,
        changes.edit(ref, { placement }),
        changes.edit(ref, { rank: 1 }),
        changes.delete(ref),
        changes.cancel(ref),
      ),
    ]);
  },
  async (producer) => {
    const task = producer.pick();
    await cancel(producer.world, task);
    await change(producer.world, task, (tasks, request) => tasks.retry(request));
  },
  async (producer) => {
    const { value } = producer;
    await producer.send([changes.set(KEY, '"text"')]);
    await producer.send([changes.set(KEY, value + 20)]);
  },
  ({ world, queue, value }, random) => {
    const reset = {
      taskId: "",
      key: KEY,
      value: maybe(random, 0.8, `${value + 20}`),
      keepsTtl: false,
    };
    return world.client.call(({ leader }) =>
      leader.variables.write(queue, { conditions: [], changes: [reset], notices: [] }),
    );
  },
  (producer, random) => {
    const { client, model } = producer.world;
    const item = submission(random, {
      id: oneOf(random, ulid(), producer.upcomingId()),
      delayMs: 300,
    });
    return model.tasks.created.has(item.id) || client.submit([item]);
  },
  (producer, random) => {
    const transactions = [transaction(producer.queue, predictable(producer, random))];
    return sendOnce(producer.world, { transactions, session: "", sequence: 0, settledThrough: 0 });
  },
];

/** Surrounds a disturbance with additions. */
async function runRound(producer: Producer, random: Prng, disturbance: Step): Promise<void> {
  const { world, queue } = producer;
  // The leader predicts again once Redis has confirmed the counter, and found the next IDs free.
  const ids = world.model.tasks
    .where(({ id }) => id.startsWith(prefixOf(queue)))
    .map(({ id }) => id);
  let { value } = producer;
  while (ids.some((id) => id > numberedTaskId(prefixOf(queue), value))) value += 10;
  const counter = world.model.tasks.variable(variableName(queue, "", KEY));
  if ((value > producer.value || counter?.untilMs !== Infinity) && random.chance(0.6))
    world.track("numbered", producer.send([changes.set(KEY, value)]));
  await world.settle("numbered", add(producer, random));
  const calls = [];
  for (const step of [maybe(random, 0.3, add), disturbance, add, maybe(random, 0.4, add)]) {
    if (step === undefined) continue;
    if (random.chance(0.1)) producer.session = world.client.session(random);
    calls.push(world.settle("numbered", step(producer, random)));
    // The next step shares this call, shares its entry, overlaps it or follows it.
    const pauseMs = oneOf(random, undefined, 0, world.profile.commitMs, Infinity, Infinity);
    if (pauseMs !== undefined)
      await (pauseMs === Infinity ? calls.at(-1) : world.time.sleep(pauseMs));
  }
  await Promise.all(calls);
}

async function addNumbered(world: World, random: Prng): Promise<void> {
  const producer = new Producer(world, random, oneOf(random, ...COUNTER_QUEUES));
  const fault = maybe(random, 0.4, "changeLeader", "changeLeader", "loseReply", "stallReply");
  if (fault !== undefined) arm(world, random, fault, random.below(12));
  // Tasks that no worker can run cost little, and leave the leader certain for longer.
  const [isRunnable, label] = [random.chance(0.5), `nowhere-${random.uint32()}`];
  if (!isRunnable) producer.requires = [label];
  for (const disturbance of random.shuffled(DISTURBANCES).slice(0, isRunnable ? 3 : 8))
    await runRound(producer, random, disturbance);
  const left = world.model.tasks.where(({ definition }) => definition.requires.includes(label));
  await producer.send(left.map(({ id, definition: { queue } }) => changes.delete({ id, queue })));
}

/** Resends several committed calls one by one, while another session keeps the counter predictable. */
export async function resendInTurn(world: World, random: Prng): Promise<void> {
  const producer = new Producer(world, random, "n1");
  producer.requires = ["nowhere"];
  const session = `resent-${random.uint32()}`;
  const lists = [
    producer.addition(),
    ...Array.from({ length: 4 }, () => predictable(producer, random)),
  ];
  const calls = lists.map((list, position) => ({
    transactions: [transaction("n1", list)],
    session,
    sequence: position + 1,
    settledThrough: 0,
  }));
  // A first try that is rejected stays so, although the leader accepts the resend.
  for (const call of calls) {
    const isSubmission = call.transactions[0]?.changes[0]?.kind?.$case === "submit";
    await sendOnce(world, { ...call, within: isSubmission ? { queues: ["a"] } : undefined });
  }
  for (const changesLeader of [false, true]) {
    if (changesLeader) arm(world, random, "changeLeader", 0, "committed");
    for (const call of calls) {
      // A new leader predicts only after Redis has confirmed the other session and the counter.
      for (let count = 0; count < 3; count += 1) await producer.send(producer.addition());
      await sendOnce(world, call);
    }
  }
}

export const COUNTER_ACTIONS: Actions = {
  addNumbered: { weight: 0.3, isAwaited: true, run: addNumbered },
  holdNotices: action(1, async (world, random) => {
    const producer = new Producer(world, random, oneOf(random, ...COUNTER_QUEUES));
    for (let count = oneOf(random, 1, 2, 6); count > 0; count -= 1) {
      const fields = { mayWait: true, maxWaitMs: count > 3 ? 100 : undefined };
      world.track("notice", producer.send([changes.publish("held")], fields));
      await world.time.sleep(1);
    }
  }),
};

export const runNumbered: Handler = async (world, { task: { id, definition }, fence }, random) => {
  const producer = new Producer(world, random, definition.queue);
  const test = maybe(
    random,
    0.3,
    conditions.not(HAS_BACKLOG),
    conditions.anyTask(TaskState.DELAYED),
    conditions.variable("none"),
  );
  const reports = maybe(
    random,
    0.15,
    [changes.reportTask(id, 2)],
    [changes.reportVariable(KEY, 2)],
    [report(2), report(3)],
  );
  const list = [
    maybe(random, 0.6, changes.delete({ id, states: [TaskState.COMPLETED] })),
    maybe(
      random,
      0.25,
      changes.branch([conditions.variable(KEY)], [], true),
      changes.delete(producer.pick()?.id ?? id),
      producer.submit({}, { placement: maybe(random, 0.5, placements.front) }),
      oneOf(random, ...INTERFERENCES)(producer),
    ),
    maybe(
      random,
      0.7,
      changes.branch(test ? [HAS_BACKLOG, test].slice(random.below(2)) : [HAS_BACKLOG], [
        ...(reports ?? [report(1)]),
      ]),
    ),
  ].filter((one) => one !== undefined);
  const outcome = random.chance(0.8)
    ? outcomes.completed("1")
    : oneOf(random, undefined, outcomes.failed("failed"), outcomes.dead("failed"));
  const end = { ...ending(id, fence, outcome), ordered: random.chance(0.1) };
  const mistake = maybe(
    random,
    0.1,
    {},
    { queue: producer.otherQueue },
    ending(id, fence - 1, outcome),
  );
  if (mistake !== undefined) world.track("second end", producer.send(list, { ...end, ...mistake }));
  await producer.send(list, end);
  return undefined;
};
