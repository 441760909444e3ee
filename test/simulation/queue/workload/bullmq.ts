// BullMQ's calls. The backend's own code builds the transactions and queries; only its connection is replaced.
import type { JobJson, JobsOptions } from "bullmq";
import type { QueryQueueRequest } from "../../../../src/gen/mesh/v1/query.js";
import { TaskState } from "../../../../src/gen/mesh/v1/task.js";
import type { Transaction } from "../../../../src/gen/mesh/v1/transaction.js";
import type { Writer } from "../../../../src/gen/mesh/v1/writer.js";
import { clean, moveAllToWait, obliterate } from "../../../../src/sdk/bullmq/bulk-changes.js";
import { HeldJob, type Holder } from "../../../../src/sdk/bullmq/held-job.js";
import { removeJob, removeUnprocessedChildren } from "../../../../src/sdk/bullmq/job-removal.js";
import * as updates from "../../../../src/sdk/bullmq/job-updates.js";
import { MeshQueue } from "../../../../src/sdk/bullmq/mesh-queue.js";
import { addJobs, type NewJob } from "../../../../src/sdk/bullmq/producer.js";
import { upsertScheduler } from "../../../../src/sdk/bullmq/scheduler-upserts.js";
import { advanceScheduler, removeScheduler } from "../../../../src/sdk/bullmq/schedulers.js";
import type { Session } from "../../../../src/sdk/bullmq/session.js";
import { Transitions } from "../../../../src/sdk/bullmq/transitions.js";
import type { Prng } from "../../raft/prng.js";
import type { Task } from "../model/tasks.js";
import { check } from "../violation.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, oneOf, payload } from "./action.js";
import type { Handler } from "./handlers.js";
import { cancel } from "./tasks.js";

/** Only the first has job schedulers. */
export const JOB_QUEUES = ["jobs", "mails"];

const CONSUMER = {
  options: {},
  runsOtherJob: () => false,
  forget: () => undefined,
} as unknown as Holder;

function openQueue(
  world: World,
  random: Prng,
  name: string = oneOf(random, "jobs", ...JOB_QUEUES),
  writer?: Writer,
): MeshQueue {
  const { client, model } = world;
  const sender = client.session(random);
  const session = {
    clock: { meshTimeOf: (localMs: number) => localMs },
    rankOf: (priority = 0) => priority,
    transact: (transaction: Transaction) => sender.transact({ ...transaction, writer }),
    // `obliterate` cancels the active jobs. It also reads the settings, which other actions own.
    call: () => Promise.resolve({ queue: { controls: {} }, workers: [] }),
    change: (call: string, { id }: { id: string }) =>
      cancel(world, call === "cancelTask" ? model.tasks.byId.get(id) : undefined),
    query: async (request: QueryQueueRequest) =>
      (await client.call(({ variables }) => variables.queryQueue(request, undefined as never)))
        .results,
  };
  const queues: Record<string, MeshQueue> = {};
  const open = (one: string): MeshQueue =>
    (queues[one] ??= new MeshQueue(session as unknown as Session, one, "bull", open));
  return open(name);
}

/** BullMQ's own errors, such as for a job in the wrong state, have a numeric code. */
function ignoreJobError(error: unknown): void {
  if (typeof (error as { code?: unknown }).code !== "number") throw error;
}

function newJob(
  queue: MeshQueue,
  random: Prng,
  options: Record<string, unknown>,
  parentId?: string,
  parentQueue = queue,
): NewJob {
  const opts = {
    priority: maybe(random, 0.3, 1, 2),
    delay: maybe(random, 0.25, 10, 300),
    lifo: random.chance(0.2),
    ...options,
  } as JobsOptions;
  const policy = oneOf(random, {}, { fpof: true }, { cpof: true }, { idof: true }, { rdof: true });
  const family = parentId && {
    parent: { id: parentId, queueKey: parentQueue.qualifiedName, ...policy },
    parentKey: parentQueue.jobKey(parentId),
  };
  const job = {
    name: "job",
    data: payload(random),
    opts,
    timestamp: Date.now(),
    ...family,
  } as JobJson;
  return { queue, job, jobId: opts.jobId };
}

export function addDelayedJobs(world: World, random: Prng, delay: number): Promise<unknown> {
  const queue = openQueue(world, random);
  return addJobs(queue, [newJob(queue, random, { delay }), newJob(queue, random, { delay })]);
}

/** Adds a job with the custom ID of an existing one, if it has one. */
export function addAgain(
  world: World,
  random: Prng,
  { definition, externalId = "" }: Task,
): Promise<unknown> {
  const queue = openQueue(world, random, definition.queue);
  const jobId = /^(\d|repeat:)/.test(externalId) ? undefined : externalId;
  return addJobs(queue, [newJob(queue, random, { jobId })]);
}

const adding = (weight: number, options: (random: Prng) => Record<string, unknown>) =>
  action(weight, (world, random) => {
    const queue = openQueue(world, random);
    return addJobs(
      queue,
      Array.from({ length: oneOf(random, 1, 1, 3) }, () => newJob(queue, random, options(random))),
    );
  });

const changing = (
  weight: number,
  prefers: (task: Task) => boolean,
  change: (queue: MeshQueue, jobId: string, random: Prng, task: Task) => Promise<unknown>,
) =>
  action(weight, (world, random) => {
    const task = world.pick(random, prefers, ({ definition }) =>
      JOB_QUEUES.includes(definition.queue),
    );
    return (
      task &&
      change(
        openQueue(world, random, task.definition.queue),
        task.externalId ?? "",
        random,
        task,
      ).catch(ignoreJobError)
    );
  });

const isWaiting = (task: Task): boolean => task.isWaiting;
const isScheduled = (task: Task): boolean => task.status === "scheduled";

function checkAdded({ model }: World, jobId: string): void {
  check(
    model.tasks.byExternalId.has(`jobs ${jobId}`),
    "response",
    `${jobId} was acknowledged, but never existed`,
  );
}

/** Patterns are omitted, because their upsert polls on the real clock. */
async function upsert(world: World, random: Prng): Promise<void> {
  const repeat = {
    name: "job",
    every: oneOf(random, 150, 400),
    ...maybe(random, 0.5, { offset: 30 }, { startDate: Date.now() + 100 }),
  };
  const definition = {
    id: oneOf(random, "s", "s", "t"),
    repeat,
    data: payload(random),
    template: {},
  };
  const [jobId] = await upsertScheduler(openQueue(world, random, "jobs"), {
    definition,
    patternAtMs: 0,
    jobOptions: {},
  });
  checkAdded(world, jobId);
}

export const BULLMQ_ACTIONS: Actions = {
  addJob: adding(6, (random) => ({ jobId: maybe(random, 0.4, "x", "y", "z") })),
  addInSequence: action(4, async (world, random) => {
    const queue = openQueue(world, random);
    for (let count = oneOf(random, 3, 6, 12); count > 0; count -= 1)
      await addJobs(queue, [newJob(queue, random, { delay: 0, lifo: false })]);
  }),
  addDeduplicated: adding(3, (random) => ({
    deduplication: {
      id: "d",
      ...oneOf(
        random,
        {},
        { ttl: 100 },
        { ttl: 100, extend: true, replace: true },
        { keepLastIfActive: true },
      ),
    },
  })),
  addFlow: action(3, (world, random) => {
    const [queue, id] = [openQueue(world, random), `flow-${random.uint32()}`];
    const parent = {
      ...newJob(queue, random, { jobId: id }),
      parentKeyOpts: { addToWaitingChildren: true },
    };
    const existing = world.pick(
      random,
      (task) => task.isFinished,
      ({ definition }) => definition.uniqueKey.startsWith("bullmq:"),
    );
    const children = [maybe(random, 0.5, existing?.externalId) ?? `${id}-a`, `${id}-b`].map(
      (jobId) =>
        newJob(
          queue.sibling(maybe(random, 0.3, ...JOB_QUEUES) ?? queue.name),
          random,
          { jobId },
          id,
          queue,
        ),
    );
    return addJobs(queue, [parent, ...children], { isFlow: true });
  }),
  // Each replica of an application upserts its schedulers when it starts.
  upsertScheduler: action(4, (world, random) =>
    Promise.all(Array.from({ length: random.between(1, 3) }, () => upsert(world, random))),
  ),
  removeScheduler: action(2, (world, random) =>
    removeScheduler(openQueue(world, random, "jobs"), oneOf(random, "s", "t")),
  ),
  updateJob: changing(2, isWaiting, (queue, id, random) =>
    updates.updateData(queue, id, payload(random)),
  ),
  updateProgress: changing(1, isWaiting, (queue, id) => updates.updateProgress(queue, id, ["50"])),
  changePriority: changing(2, isWaiting, (queue, id, random) =>
    updates.changePriority(queue, id, random.below(3), random.chance(0.5)),
  ),
  changeDelay: changing(1, isScheduled, (queue, id) =>
    updates.changeDelay(queue, id, Date.now(), 50),
  ),
  promoteJob: changing(1, isScheduled, (queue, id) => updates.promote(queue, id)),
  retryJob: changing(
    2,
    (task) => task.isFinished,
    (queue, id, _, task) =>
      updates.retryJob(queue, id, task.hasFailed ? "failed" : "completed", {}),
  ),
  removeJob: changing(3, isWaiting, (queue, id, random) =>
    removeJob(queue, id, random.chance(0.5)),
  ),
  removeChildren: changing(1, isScheduled, (queue, id) => removeUnprocessedChildren(queue, id)),
  detachJob: changing(
    1,
    (task) => task.link !== undefined,
    (queue, id, _, { link }) =>
      updates.removeFromParent(
        queue,
        id,
        queue
          .sibling(link?.parent.definition.queue ?? "jobs")
          .jobKey(link?.parent.externalId ?? "none"),
      ),
  ),
  cleanJobs: action(1, (world, random) =>
    clean(
      openQueue(world, random),
      oneOf(random, "wait", "delayed", "completed", "failed"),
      Infinity,
      Infinity,
    ),
  ),
  // It resets the counter, so that later jobs reuse the IDs of earlier ones.
  obliterate: action(2, async (world, random) => {
    const queue = openQueue(world, random, "mails");
    const add = () => addJobs(queue, [newJob(queue, random, { delay: 0, lifo: false })]);
    await add();
    await obliterate(queue, true);
    await add();
    await add();
  }),
  retryJobs: action(1, (world, random) =>
    moveAllToWait(openQueue(world, random), oneOf(random, TaskState.DEAD, TaskState.DELAYED)),
  ),
};

export const runJob: Handler = async (world, { task, fence }, random) => {
  const queue = openQueue(world, random, task.definition.queue, { taskId: task.id, fence });
  const active = queue.publish({ event: "active", jobId: task.externalId ?? "", prev: "waiting" });
  world.track("held event", queue.transact([active], { mayWait: true }));
  const found = await queue.findJob(queue.taskRef(task.id));
  if (found === undefined) return undefined;
  const job = { ...found, task: { ...found.task, fence } };
  queue.held.set(
    job.id,
    new HeldJob(
      CONSUMER,
      { isHeld: () => true, assignment: { taskId: task.id, fence } } as HeldJob["attempt"],
      "0",
      true,
      job,
    ),
  );
  if (job.envelope.scheduler !== undefined) {
    const nextId = await advanceScheduler(queue, job.envelope.scheduler, 0, {}, job.id);
    if (nextId !== null) {
      checkAdded(world, nextId);
      world.coverage.count("scheduler iteration");
    }
  }
  if (random.chance(0.2))
    await updates.updateData(queue, job.id, payload(random)).catch(ignoreJobError);
  if (random.chance(0.1))
    await updates.changePriority(queue, job.id, random.below(3), false).catch(ignoreJobError);
  const transitions = await Transitions.of(queue, job.id, "0", "moveToFinished");
  const [keep, failure] = [maybe(random, 0.4, true, 2, { age: 0.2 }), { failedReason: "failed" }];
  const complete = () => transitions.complete(payload(random), keep, random.chance(0.5));
  const end = maybe(
    random,
    0.6,
    () => transitions.fail(failure, keep, true),
    () => transitions.retry(random.chance(0.5), maybe(random, 0.5, failure)),
    () => transitions.delay(Date.now(), oneOf(random, 0, 100), maybe(random, 0.5, failure)),
    async () => {
      await addJobs(queue, [newJob(queue, random, {}, job.id)]);
      if (!(await transitions.waitForChildren({}).catch(ignoreJobError))) await complete();
    },
  );
  await (end ?? complete)().catch((error: unknown) => {
    ignoreJobError(error);
    // A worker fails a job that it cannot complete, for example because a child is unfinished.
    return transitions.fail(failure, keep, true).catch(ignoreJobError);
  });
  return undefined;
};
