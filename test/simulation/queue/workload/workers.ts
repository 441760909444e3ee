// Workers that follow the log, renew their leases and resend their reports to each new leader.
import { QueueError } from "../../../../src/contract/errors.js";
import { LEASE_EXPIRED, REDIS_FULL, UNSTARTED } from "../../../../src/contract/worker-protocol.js";
import type { Assignment, CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import { type TaskReport, WorkerHello } from "../../../../src/gen/mesh/v1/worker_service.js";
import { Prng } from "../../raft/prng.js";
import type { Task } from "../model/tasks.js";
import { check } from "../violation.js";
import type { World } from "../world.js";
import { action, type Actions, message, oneOf } from "./action.js";
import { JOB_QUEUES, runJob } from "./bullmq.js";
import { runMessage } from "./celery.js";
import { COUNTER_QUEUES, runNumbered } from "./counters.js";
import { fansOut, runFanOut } from "./failures.js";
import { runWriter, WRITERS_QUEUE } from "./full-redis.js";
import { type Attempt, type Handler, runNativeTask } from "./handlers.js";
import { runWorkflow } from "./workflows.js";
import { hasJournal, runJournal } from "./journals.js";
import { isSaga, runSaga } from "./sagas.js";

const KEEPALIVE_MS = 200;
const HANDLERS: Record<string, Handler> = {
  ...Object.fromEntries(JOB_QUEUES.map((queue) => [queue, runJob])),
  ...Object.fromEntries(COUNTER_QUEUES.map((queue) => [queue, runNumbered])),
  [WRITERS_QUEUE]: runWriter,
  celery: runMessage,
  workflows: runWorkflow,
};

function handlerOf(task: Task): Handler {
  if (fansOut(task)) return runFanOut;
  if (hasJournal(task)) return runJournal;
  return isSaga(task) ? runSaga : (HANDLERS[task.definition.queue] ?? runNativeTask);
}

interface Run extends Attempt {
  ownedUntilMs: number;
  report?: TaskReport;
}

const isCurrent = ({ task, fence }: Attempt): boolean =>
  task.status === "running" && task.fence === fence;

function handBackIfFull(error: unknown): TaskReport["outcome"] {
  if (!(error instanceof QueueError && error.code === "overloaded")) throw error;
  return { $case: "handedBack", value: REDIS_FULL };
}

export class Worker {
  hello: WorkerHello;
  #isConnected = true;
  #leaseEndMs = 0;
  #runs: Run[] = [];

  constructor(
    readonly world: World,
    readonly id: string,
    fields: Partial<WorkerHello>,
  ) {
    const { concurrency, prefetch } = world.profile;
    const types = ["plain", ...JOB_QUEUES.map((queue) => `bullmq:${queue}`)];
    this.hello = message(WorkerHello, {
      nodeId: id,
      types,
      concurrency,
      prefetch,
      startedAtMs: 1,
      ...fields,
    });
    world.time.after(KEEPALIVE_MS, () => this.#keepAlive(), KEEPALIVE_MS);
  }

  hasSlotFor(task: Task): boolean {
    return this.#runs.length < this.hello.concurrency && this.hasLabelsFor(task);
  }

  attach(): void {
    const { leader } = this.world.mesh;
    if (!this.#isConnected || leader === undefined) return;
    const { serviceTimes } = leader.attach(this.hello);
    // Only types that are known to be short are prefetched, and a run has too few tasks to establish that.
    for (const type of this.hello.types)
      while (serviceTimes.meanMs(type) === undefined) serviceTimes.record(type, 1, true);
    this.#keepAlive();
    leader.attempts.report(
      this.id,
      this.#runs.flatMap(({ report }) => report ?? []),
    );
  }

  async disconnect(forMs: number): Promise<void> {
    this.world.disturb(forMs);
    this.#isConnected = false;
    this.world.mesh.leader?.detach(this.id);
    await this.world.time.sleep(forMs);
    this.#isConnected = true;
    this.attach();
  }

  /** Call it after the model has applied the entry. */
  committed(index: number, { atMs, commands }: CommandBatch): void {
    for (const { kind } of commands) {
      for (const { taskId, fence, cause, runAtMs } of kind?.$case === "release"
        ? kind.value.releases
        : []) {
        const run = this.#runs.find((one) => one.task.id === taskId && one.fence === fence);
        check(
          cause !== LEASE_EXPIRED || (run?.ownedUntilMs ?? 0) <= atMs,
          "lease",
          `${taskId} is taken from ${this.id} too early`,
        );
        if (cause !== REDIS_FULL) continue;
        this.world.coverage.count("full Redis: a task is handed back");
        check(
          runAtMs > atMs,
          "admission",
          `${taskId} is handed back without a delay, and blocks its queue`,
        );
      }
      if (kind?.$case === "assign" && kind.value.nodeId === this.id)
        for (const assignment of kind.value.assignments) this.#start(assignment, index);
    }
    this.#runs = this.#runs.filter(isCurrent);
    const { concurrency, prefetch = 0 } = this.hello;
    check(
      this.#runs.length <= concurrency + prefetch,
      "slots",
      `${this.id} has ${this.#runs.length} tasks`,
    );
  }

  hasLabelsFor({ definition }: Task): boolean {
    return definition.requires.every((label) => this.hello.labels.includes(label));
  }

  #start({ taskId, behindSlots }: Assignment, fence: number): void {
    const { world } = this;
    const task = world.model.tasks.byId.get(taskId);
    if (task === undefined) return;
    check(this.hasLabelsFor(task), "assignment", `${this.id} lacks a label of ${taskId}`);
    if (behindSlots !== undefined) world.coverage.count("prefetch");
    const run = { task, fence, ownedUntilMs: this.#leaseEndMs };
    this.#runs.push(run);
    world.track(`the handler of ${taskId}`, this.#run(run, behindSlots !== undefined));
  }

  async #run(run: Run, isPrefetched: boolean): Promise<void> {
    const { world } = this;
    const { task, fence } = run;
    // Numbered tasks have the same IDs in every run.
    const isNumbered = /^\d+$/.test(task.externalId ?? "");
    // A handler's choices depend only on its task, so they stay the same while a trace shrinks.
    const random = new Prng(task.runs).fork(
      task.id.slice(10) + (isNumbered ? String(task.definition.data) : ""),
    );
    await world.time.sleep(oneOf(random, 1, 5, world.profile.handlerMs));
    let outcome: TaskReport["outcome"] = { $case: "result", value: "null" };
    if (isPrefetched && world.time.random.chance(0.2))
      outcome = { $case: "handedBack", value: UNSTARTED };
    else if (!world.isFinishing)
      outcome = await handlerOf(task)(world, run, random).catch(handBackIfFull);
    if (outcome === undefined) return;
    run.report = {
      taskId: task.id,
      fence,
      startedAtMs: Date.now() - 1,
      finishedAtMs: Date.now(),
      outcome,
    };
    if (this.#isConnected) world.mesh.leader?.attempts.report(this.id, [run.report]);
  }

  #keepAlive(): void {
    const { leader } = this.world.mesh;
    if (!this.#isConnected || leader === undefined) return;
    leader.recall.handleConfirmation(this.id, leader.recall.index);
    leader.holds.handleConfirmation(this.id, leader.recall.index, []);
    leader.recall.grant(this.id, { permitMs: 0, runningTaskIds: [] });
    this.#leaseEndMs = Date.now() + leader.grantLease(this.id);
    // A new lease does not revive an attempt whose lease has expired.
    for (const run of this.#runs)
      if (run.ownedUntilMs > Date.now()) run.ownedUntilMs = this.#leaseEndMs;
  }
}

export const WORKER_ACTIONS: Actions = {
  partitionWorker: action(1.5, ({ workers }, random) =>
    oneOf(random, ...workers).disconnect(oneOf(random, 20, 700, 2_000)),
  ),
  crashWorker: action(1, ({ workers, mesh }, random) => {
    const worker = oneOf(random, ...workers);
    const restarted = worker.disconnect(50);
    mesh.leader?.attempts.releaseCrashed(worker.id);
    return restarted;
  }),
  drainWorker: action(0.5, async ({ workers, client }, random) => {
    const worker = oneOf(random, ...workers);
    const { startedAtMs } = worker.hello;
    await client.operate(({ leader }, operation) =>
      leader.drain(operation, worker.id, startedAtMs),
    );
    worker.hello = { ...worker.hello, startedAtMs: Date.now() };
    await worker.disconnect(50);
  }),
};
