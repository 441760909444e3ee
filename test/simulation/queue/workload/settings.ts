// The calls that change queues, schedules and the mesh.
import { PutScheduleRequest } from "../../../../src/gen/mesh/v1/schedule_service.js";
import type { Prng } from "../../raft/prng.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, message, oneOf } from "./action.js";
import { submission } from "./tasks.js";

const queueName = (random: Prng): string => oneOf(random, "a", "a", "b", "jobs");

/** The limit keeps a schedule from producing work forever. */
const schedule = (random: Prng): PutScheduleRequest =>
  message(PutScheduleRequest, {
    name: "s",
    everyMs: oneOf(random, 100, 300),
    limit: 4,
    task: submission(random, { id: "", uniqueKey: oneOf(random, "", "u") }),
  });

export const setPaused = ({ client }: World, queue: string, isPaused: boolean): Promise<unknown> =>
  client.operate(({ leader }, operation) => leader.queues.pause(operation, queue, isPaused));

export const SETTING_ACTIONS: Actions = {
  pause: action(2, async (world, random) => {
    const queue = queueName(random);
    await setPaused(world, queue, true);
    await world.time.sleep(oneOf(random, 10, 100, 1_000));
    await setPaused(world, queue, false);
  }),
  limit: action(3, ({ client }, random) => {
    const rate = () =>
      maybe(random, 0.25, { count: 1, perMs: 40, burst: 1 }, { count: 3, perMs: 100, burst: 2 });
    const [queue, ordered] = [queueName(random), random.chance(0.5)];
    const perKey = { ordered, concurrency: ordered ? 0 : random.below(3), rate: rate() };
    const limits = {
      concurrency: oneOf(random, 0, 0, 1, 3),
      rate: rate(),
      weight: random.between(1, 3),
      perKey,
    };
    return client.operate(({ leader }, operation) =>
      leader.queues.setLimits(operation, queue, limits, "concurrency,rate,weight,perKey"),
    );
  }),
  putSchedule: action(1, ({ client }, random) => {
    const request = schedule(random);
    return client.operate(({ leader }, operation) =>
      leader.schedules.put({ ...request, operation }),
    );
  }),
  syncSchedules: action(0.5, ({ client }, random) => {
    const request = {
      owner: "app",
      takeOver: true,
      schedules: random.chance(0.7) ? [schedule(random)] : [],
    };
    return client.operate(({ leader }, operation) =>
      leader.schedules.sync({ ...request, operation }),
    );
  }),
  changeSchedule: action(1.5, ({ client }, random) => {
    const verb = oneOf(random, "run", "delete", "pause", "resume");
    return client.operate<unknown>(({ leader: { schedules } }, operation) =>
      verb === "run" || verb === "delete"
        ? schedules[verb]({ name: "s", operation })
        : schedules.setPaused({ name: "s", operation }, verb === "pause"),
    );
  }),
  transfer: action(0.3, ({ client }) =>
    client.operate(({ leader }, operation) =>
      leader.operations.run(operation, { $case: "transfer", value: { to: "" } }),
    ),
  ),
};
