// Builds a backlog, and keeps changing its first tasks while the leader assigns them. Independent actions rarely
// hit that window.
import type { Prng } from "../../raft/prng.js";
import { changes, placements, transaction } from "../../../support/transactions.js";
import { arm } from "../faults.js";
import type { Task } from "../model/tasks.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, oneOf, payload } from "./action.js";
import { cancel, change, submission } from "./tasks.js";

const ROUNDS = 5;

const backlogOf = <T>({ profile }: World, create: () => T): T[] =>
  Array.from({ length: 2 * profile.concurrency + 3 }, create);

async function race(
  world: World,
  random: Prng,
  queue: string,
  interfere: (task: Task) => Promise<unknown>,
): Promise<void> {
  const fault = maybe(random, 0.6, "loseReply", "loseReply", "stallReply", "changeLeader");
  if (fault !== undefined) arm(world, random, fault, random.below(3), "written");
  for (let round = 0; round < ROUNDS; round += 1) {
    const waiting = world.model.tasks.where(
      (task) => task.definition.queue === queue && task.isDue(Date.now()),
    );
    const task = random.pick(waiting.slice(0, 2));
    for (let calls = random.between(1, 2); task !== undefined && calls > 0; calls -= 1)
      world.track("race", interfere(task));
    await world.time.sleep(random.between(1, 2 * world.profile.commitMs));
  }
}

export const RACE_ACTIONS: Actions = {
  raceOperations: action(2, async (world, random) => {
    const options = oneOf(
      random,
      {},
      { concurrencyKey: "k0" },
      { deadlineMs: 40 },
      { delayMs: 10 },
    );
    await world.client.submit(
      backlogOf(world, () => submission(random, { queue: "a", ...options })),
    );
    await race(world, random, "a", (task) => {
      const values = oneOf(random, { data: payload(random) }, { priority: 9 }, { delayMs: 50 });
      const edit = () =>
        change(world, task, (tasks, request) => tasks.edit({ ...request, ...values }));
      const retry = () => change(world, task, (tasks, request) => tasks.retry(request));
      const transact = () => world.client.transact(transaction("a", [changes.cancel(task.id)]));
      return oneOf(random, edit, retry, transact, () => cancel(world, task))();
    });
  }),
  raceTransactions: action(2, async (world, random) => {
    const submit = () =>
      changes.submit(submission(random, { queue: "celery" }), { externalId: "raced" });
    await world.client.transact(transaction("celery", backlogOf(world, submit)));
    await race(world, random, "celery", (task) => {
      if (random.chance(0.15)) return cancel(world, task);
      const edit = oneOf(
        random,
        { placement: placements.at(Date.now() + 100) },
        { rank: 1 },
        { data: payload(random) },
      );
      return world.client.transact(
        transaction("celery", [
          oneOf(random, changes.delete(task.id), changes.edit(task.id, edit)),
        ]),
      );
    });
  }),
};
