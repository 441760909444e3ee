// Tenants whose settings change, and tasks that share named limits.
import type { Limit } from "../../../../src/gen/mesh/v1/limit.js";
import { NO_LIMIT } from "../../../../src/queue/state/limit-table.js";
import type { Prng } from "../../raft/prng.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, oneOf } from "./action.js";
import { submitting, timing } from "./tasks.js";

/** More keys than a line holds in memory with the smallest limits. */
const tenant = (random: Prng): string => `k${oneOf(random, 0, 0, 1, 1, 2, 3, 4, 5, 6)}`;
const scope = (random: Prng) => ({ key: tenant(random), queue: oneOf(random, "", "a", "b") });
const limitName = (random: Prng): string => oneOf(random, "llm", "db");

function setLimit({ client }: World, random: Prng, name: string): Promise<unknown> {
  const limit: Limit = {
    ...NO_LIMIT,
    concurrency: oneOf(random, 0, 1, 2),
    rate: maybe(
      random,
      0.7,
      { count: 10, perMs: 100, burst: 1 },
      { count: 6, perMs: 200, burst: 6 },
    ),
  };
  return client.operate(({ leader }, operation) =>
    leader.limits.set({ name, limit, only: "concurrency,rate", operation }),
  );
}

function uses(random: Prng) {
  const names = oneOf(random, [], ["llm"], ["llm"], ["db"], ["llm", "db"]);
  return { items: names.map((name) => ({ name, amount: oneOf(random, 1, 1, 2, 6) })) };
}

export const LIMIT_ACTIONS: Actions = {
  submitLimited: action(1, async (world, random) => {
    for (const name of ["llm", "db"])
      if (!world.mesh.machine.queues.limits.named.has(name)) await setLimit(world, random, name);
    const options = () => ({
      ...(random.chance(0.3) && timing(random)),
      concurrencyKey: maybe(random, 0.8, tenant(random)),
      uses: uses(random),
    });
    for (let batches = oneOf(random, 1, 3); batches > 0; batches -= 1)
      await submitting(1, options).run(world, random);
  }),
  changeLimit: action(1, (world, random) => {
    const [name, forMs] = [limitName(random), oneOf(random, 0, 30, 500)];
    if (random.chance(0.4)) return setLimit(world, random, name);
    const isDeleted = random.chance(0.2);
    return world.client.operate(({ leader: { limits } }, operation) =>
      isDeleted ? limits.delete({ name, operation }) : limits.block({ name, forMs, operation }),
    );
  }),
  limitKey: action(1, ({ client }, random) => {
    const limit: Limit = {
      ...NO_LIMIT,
      concurrency: oneOf(random, 0, 1, 1, 3),
      weight: oneOf(random, 0, 3),
      rate: maybe(random, 0.3, { count: 1, perMs: 40, burst: 1 }),
    };
    const request = { ...scope(random), limit, only: "concurrency,rate,weight" };
    return client.operate(({ leader }, operation) =>
      leader.limits.limitKey({ ...request, operation }),
    );
  }),
  pauseKey: action(1, async ({ client, time }, random) => {
    const request = scope(random);
    const verb = oneOf(random, "resumeKey", "resumeKey", "clearKey");
    await client.operate(({ leader }, operation) =>
      leader.limits.pauseKey({ ...request, operation }),
    );
    await time.sleep(oneOf(random, 10, 100, 1_000));
    await client.operate(({ leader }, operation) => leader.limits[verb]({ ...request, operation }));
  }),
};
