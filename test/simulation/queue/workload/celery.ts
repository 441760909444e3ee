// The transactions of the Celery transport and result backend, modelled on clients/python/src/taskmesh/celery.
import { ulid } from "ulid";
import { TaskState } from "../../../../src/gen/mesh/v1/task.js";
import type { Change, Transaction } from "../../../../src/gen/mesh/v1/transaction.js";
import {
  changes,
  conditions,
  ending,
  outcomes,
  placements,
  taskRef,
  transaction,
} from "../../../support/transactions.js";
import type { Prng } from "../../raft/prng.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, payload } from "./action.js";
import type { Handler } from "./handlers.js";

const DELAYED = { states: [TaskState.DELAYED] };
const TTL = { ttlMs: 1_000 };

const send = ({ client }: World, list: Change[], fields?: Partial<Transaction>) =>
  client.transact(transaction("celery", list, fields));
const missing = (key: string) => conditions.not(conditions.variable(key));

const RETRYING = "retrying";
const publication = (random: Prng, externalId: string, delayMs?: number): Change =>
  changes.submit({ id: ulid(), type: "plain", data: payload(random), delayMs }, { externalId });

/** Publishes a task that calls `self.retry()` once. */
export const publishRetrying = (world: World, random: Prng, delayMs?: number) =>
  send(world, [publication(random, RETRYING, delayMs)]);

export const CELERY_ACTIONS: Actions = {
  publishMessage: action(5, (world, random) => {
    const [id, externalId, delayMs] = [ulid(), `c${random.below(4)}`, maybe(random, 0.5, 20, 500)];
    const submit = changes.submit(
      { id, type: "plain", data: payload(random), delayMs },
      { externalId },
    );
    const link = changes.set(`delayed/${externalId}`, taskRef(id), { ttlMs: delayMs });
    return send(world, delayMs === undefined ? [submit] : [submit, link]);
  }),
  publishRetrying: action(2, publishRetrying),
  publishLargeMessage: action(2, async (world, random) => {
    const owner = taskRef({ id: ulid(), ...DELAYED });
    const submit = changes.submit(
      { id: owner.id, type: "plain", delayMs: 2_000 },
      { externalId: "large" },
    );
    await send(world, [submit, changes.set({ owner, key: "part/0" }, payload(random))]);
    await send(world, [changes.set({ owner, key: "part/1" }, payload(random))]);
    await send(world, [changes.edit(owner, { placement: placements.back })]);
  }),
  revoke: action(2, async (world, random) => {
    await send(world, [changes.publish("revoke")]);
    await send(world, [
      changes.edit(
        { link: `delayed/c${random.below(4)}`, ...DELAYED },
        { placement: placements.front },
      ),
    ]);
  }),
  returnChordPart: action(3, async (world, random) => {
    const part = `chord/part/${random.below(3)}`;
    const once = changes.branch(
      [missing(part)],
      [changes.set(part, payload(random), TTL), changes.increment("chord/count", TTL)],
    );
    await send(world, [once, changes.reportVariable("chord/count")]);
    const isComplete = conditions.variable("chord/count", { atLeast: 2 });
    const claim = changes.branch(
      [isComplete],
      [changes.set("chord/claim", "1", TTL), changes.reportVariable(part)],
    );
    const { reports } = await send(world, [claim], { conditions: [missing("chord/claim")] });
    if (reports.length > 0)
      await send(
        world,
        [part, "chord/count", "chord/claim"].map((key) => changes.set(key)),
      );
  }),
};

export const runMessage: Handler = async (
  world,
  { task: { id, externalId, runs }, fence },
  random,
) => {
  const named = { writer: { taskId: id, fence } };
  if (runs > 1) await send(world, [changes.increment(`deliveries/${id}`, TTL)], named);
  if (externalId === RETRYING) await send(world, [publication(random, "retried", 20)], named);
  if (random.chance(0.2)) return { $case: "handedBack", value: "requeued" };
  if (random.chance(0.2)) {
    await send(
      world,
      [changes.cancel({ id, ...DELAYED })],
      ending(id, fence, outcomes.failed("revoked")),
    );
  } else {
    const key = `result/${externalId}`;
    const unlessStored = changes.branch([conditions.variable(key)], [], true);
    await send(
      world,
      [
        changes.branch(
          [],
          [unlessStored, changes.set(key, payload(random), TTL), changes.publish(key)],
        ),
      ],
      named,
    );
  }
  return { $case: "result", value: "null" };
};
