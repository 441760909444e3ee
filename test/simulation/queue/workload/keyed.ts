// Additions under a key, which the leader predicts after a probe of Redis, in a race with whatever outdates the probe.
import { ulid } from "ulid";
import { KeyScope } from "../../../../src/gen/mesh/v1/task.js";
import { changes, conditions, placements } from "../../../support/transactions.js";
import type { Prng } from "../../raft/prng.js";
import { arm } from "../faults.js";
import type { World } from "../world.js";
import { type Actions, maybe, oneOf } from "./action.js";
import { COUNTER_QUEUES, DISTURBANCES, KEY, Producer } from "./counters.js";
import { submission } from "./tasks.js";

interface Names {
  readonly uniqueKey: string;
  readonly id: string;
  /** Also tested by the guard, as for a BullMQ job whose ID is a ULID. */
  readonly otherId: string;
}

const ROUNDS = 8;
const keyScope = KeyScope.QUEUE;

const newNames = (random: Prng): Names => ({
  uniqueKey: `key-${random.uint32()}`,
  id: ulid(),
  otherId: ulid(),
});

function add(producer: Producer, { uniqueKey, id, otherId }: Names, listing = {}) {
  const guard = changes.branch(
    [conditions.task({ uniqueKey, id: otherId })],
    [changes.publish("duplicate")],
    true,
  );
  const submit = producer.submit({ id, uniqueKey, keyScope }, listing);
  return producer.send([
    changes.branch([], [changes.increment(KEY), guard, submit, changes.publish("added")]),
  ]);
}

const RACES: ((rival: Producer, random: Prng, names: Names) => unknown)[] = [
  (rival, random) => add(rival, newNames(random)),
  (rival, _, names) => add(rival, { ...names, id: ulid() }),
  (rival, _, names) =>
    add(rival, { ...names, id: ulid() }, { placement: placements.at(Date.now() + 500) }),
  (rival, random, { id, otherId }) =>
    add(rival, { ...newNames(random), id: oneOf(random, id, otherId) }),
  (rival, _, { id }) => rival.send([rival.submit({ id, queue: rival.otherQueue, delayMs: 300 })]),
  (rival) => rival.send([changes.increment(KEY)]),
  ({ world, queue }, random, { uniqueKey }) =>
    world.client.submit([
      submission(random, { type: "plain", queue, uniqueKey, keyScope, delayMs: 300 }),
    ]),
];

async function addKeyed(world: World, random: Prng): Promise<void> {
  const queue = oneOf(random, ...COUNTER_QUEUES);
  const [producer, rival] = [
    new Producer(world, random, queue),
    new Producer(world, random, queue),
  ];
  const fault = maybe(random, 0.4, "changeLeader", "loseReply", "stallReply", "loseRead");
  if (fault !== undefined) arm(world, random, fault, random.below(24));
  const { commitMs, redisMs } = world.profile;
  for (let round = 0; round < ROUNDS; round += 1) {
    // The leader probes only for a queue without a backlog.
    const waiting = world.model.tasks.where(
      (task) => task.isWaiting && task.definition.queue === queue,
    );
    const deletions = waiting.map(({ id }) => changes.delete(id));
    await world.settle(
      "keyed",
      producer.send([...deletions, changes.set(KEY, producer.value + 20)]),
    );
    await world.time.sleep(4 * redisMs);
    const names = newNames(random);
    const race = oneOf(random, ...(random.chance(0.8) ? RACES : DISTURBANCES));
    const racing = world.settle("keyed", race(rival, random, names));
    const pauseMs = oneOf(random, undefined, 0, redisMs, commitMs, Infinity);
    if (pauseMs !== undefined) await (pauseMs === Infinity ? racing : world.time.sleep(pauseMs));
    await Promise.all([racing, world.settle("keyed", add(producer, names))]);
  }
}

export const KEYED_ACTIONS: Actions = { addKeyed: { weight: 1, isAwaited: true, run: addKeyed } };
