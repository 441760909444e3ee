// Races that random actions rarely produce. Only written traces name them, so a new one changes no seed.
import { ulid } from "ulid";
import {
  type Change,
  OnChildFailure,
  type SubmitChange,
} from "../../../../src/gen/mesh/v1/transaction.js";
import { changes, childOf, placements, transaction } from "../../../support/transactions.js";
import { arm } from "../faults.js";
import { KEYS } from "../lockstep-redis.js";
import { checkEqual } from "../violation.js";
import { action, type Actions, oneOf } from "./action.js";
import { resendInTurn } from "./counters.js";
import { Session } from "./session.js";
import { cancel, submission } from "./tasks.js";

const submit = (rank: number): Change =>
  changes.submit({ id: ulid(), type: "plain" }, { externalId: "ranked", rank });

export const SCENARIOS: Actions = {
  raceForIdempotencyKey: action(0, async ({ client, time }, random) => {
    await client.submit([submission(random, { uniqueKey: "u", delayMs: 600 })]);
    const items = [submission(random, { uniqueKey: "u", idempotencyKey: "i" }), submission(random)];
    const batch = client.submit(items, true);
    await time.sleep(random.between(0, 4));
    await Promise.all([batch, client.submit([submission(random, { idempotencyKey: "i" })])]);
  }),
  // After the fault, the leader must read the backlog again.
  addToBacklog: {
    weight: 0,
    isAwaited: true,
    run: async (world, random) => {
      const send = (...list: Change[]) =>
        world.client
          .session(random)
          .transact(transaction("celery", list, { ordered: random.chance(0.2) }));
      await send(...Array.from({ length: 8 }, () => submit(1)));
      arm(
        world,
        random,
        oneOf(random, "changeLeader", "loseReply"),
        random.between(1, 4),
        "written",
      );
      for (let count = 0; count < 20; count += 1) {
        world.track("addition", send(submit(random.below(3))));
        await world.time.sleep(random.between(1, 2 * world.profile.redisMs));
      }
    },
  },
  // The snapshot may hold a finished task whose dependent still waits.
  snapshotBeforeSettling: action(0, async (world, random) => {
    const first = submission(random, { delayMs: 600 });
    await world.client.submit([first, submission(random, { after: [first.id] })]);
    await world.time.sleep(100);
    arm(world, random, "snapshot", 0, "written");
    await cancel(world, world.model.tasks.byId.get(first.id));
  }),
  // The connection survives both wipes, so only the restore itself can notice the second.
  interruptRestore: action(0, async ({ client, mesh, time, armed, databases }, random) => {
    const inject = async (): Promise<void> => {
      await databases.primary.flushdb();
    };
    await client.submit([submission(random)]);
    await time.sleep(50);
    await mesh.takeSnapshot(1);
    time.after(0, inject);
    armed.push({ point: "restoring", skips: random.between(2, 9), inject });
    await client.submit([submission(random)]);
  }),
  // The key stays held until the worker confirms, and its report can arrive during the cancellation.
  cancelRunningTasks: action(0, async (world, random) => {
    const debounced = (key: string) => submission(random, { debounce: { key, delayMs: 0 } });
    await world.client.submit(["a", "b", "c", "d"].map(debounced));
    const running = () => world.model.tasks.where(({ status }) => status === "running");
    while (running().length === 0 && !world.isFinishing) await world.time.sleep(1);
    await Promise.all(running().map((task) => cancel(world, task)));
  }),
  // One session sends more calls that may wait than the leader holds for it.
  overfillHold: action(0, async (world) => {
    const session = new Session(world, false);
    const fields = { mayWait: true, maxWaitMs: 500 };
    for (let count = 0; count < 7; count += 1) {
      world.track(
        "notice",
        session.transact(transaction("celery", [changes.publish("held")], fields)),
      );
      await world.time.sleep(5);
    }
  }),
  resendInTurn: { weight: 0, isAwaited: true, run: resendInTurn },
  finishChildOfHeldParent: action(0, ({ client }) => {
    const id = ulid();
    const parent = changes.submit(
      { id, type: "plain" },
      { externalId: "parent", placement: placements.park({ held: true }) },
    );
    const child = changes.submit(
      { id: ulid(), type: "plain" },
      { externalId: "child", parentage: childOf(id) },
    );
    return client.transact(transaction("celery", [parent, child]));
  }),
  // The parent may start only once no child blocks it.
  importFinishedChildren: action(0, async (world, random) => {
    const id = ulid();
    const submitAs = (externalId: string, listing: Partial<SubmitChange>, taskId = ulid()) =>
      changes.submit({ id: taskId, type: "plain" }, { externalId, ...listing });
    const children = (["completed", "dead"] as const).map((outcome) =>
      submitAs(`${id} ${outcome}`, {
        placement: placements.finished(Date.now() - random.below(50), outcome, "1"),
        parentage: childOf(id, {
          onFailure: oneOf(random, OnChildFailure.UNSPECIFIED, OnChildFailure.WAKE),
        }),
      }),
    );
    const parent = submitAs(
      id,
      { placement: placements.park({ forChildren: true, held: true }) },
      id,
    );
    const waiting = submitAs(`${id} waiting`, { parentage: childOf(id) });
    arm(world, random, oneOf(random, "snapshot", "loseReply", "changeLeader"), 0, "written");
    const release = changes.edit(id, { placement: placements.release });
    await world.client.transact(transaction("celery", [parent, ...children, waiting, release]));
  }),
  rankRunningTask: action(0, async (world, random) => {
    const { client, model, time, workers, mesh } = world;
    const send = (...list: Change[]) => client.transact(transaction("celery", list));
    await send(...Array.from({ length: 6 }, () => submit(9)));
    await time.sleep(random.between(20, 60));
    const edits = model.tasks
      .where(({ status }) => status === "running")
      .map(({ id }) => changes.edit(id, { rank: 0 }));
    await send(...edits, ...Array.from({ length: 20 }, () => submit(5)));
    for (const worker of workers) {
      world.track("crash", worker.disconnect(50));
      mesh.leader?.attempts.releaseCrashed(worker.id);
    }
  }),
  // Each queue's only task passes through every state while the leader keeps trying to forget the queue.
  forgetQueues: action(0, async (world, random) => {
    const { client, databases, model, time } = world;
    const names = ["a", "b"];
    const value = { rules: [], limit: 0, forgotten: { names } };
    for (const queue of names) {
      const task = submission(random, { queue, delayMs: random.between(0, 20) });
      world.track("submission", client.submit([task]));
    }
    const forget = async (): Promise<void> => {
      await client.call(({ leader }) => leader.command({ $case: "expire", value }));
      const used = new Set(model.tasks.where(() => true).map(({ definition }) => definition.queue));
      const listed = await databases.faultless.zrange(KEYS.queues, "0", "-1");
      const unlisted = [...used].filter((queue) => !listed.includes(queue));
      checkEqual(unlisted, [], "model", "the queues that have tasks and are not listed");
    };
    for (let count = 0; count < 100; count += 1) {
      world.track("forgetting", forget());
      await time.sleep(random.between(0, 2));
    }
  }),
};
