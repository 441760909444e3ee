// Runs BullMQ in a typical deployment: worker processes on one Redis, and its own client.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { type Job, Queue, QueueEvents } from "bullmq";
import { printError } from "../../src/cli/terminal/output.js";
import type { RedisServer } from "../../test/support/redis-server.js";
import type { Part } from "../measuring/cpu-time.js";
import { killProcess } from "../measuring/kill-process.js";
import { cancelStopOnInterrupt, isInterrupted, stopOnInterrupt } from "../measuring/interrupted.js";
import {
  type Completion,
  IDLE_POLL_MS,
  NOOP_TASK,
  QUEUE,
  type QueueSystem,
  type Settings,
  type Task,
} from "./queue-system.js";
import { startRedis } from "./redis.js";

const WORKER = fileURLToPath(new URL("./bullmq-worker.mjs", import.meta.url));
const UNFINISHED_STATES = ["waiting", "active", "delayed", "prioritized"] as const;
const TIMEOUT_MS = 60_000;

export class BullMq implements QueueSystem {
  readonly name = "BullMQ";
  readonly #redis: RedisServer;
  readonly #queue: Queue;
  readonly #workers: ChildProcess[];
  #events: Promise<QueueEvents> | undefined;

  private constructor(
    redis: RedisServer,
    readonly settings: Settings,
  ) {
    this.#redis = redis;
    this.#workers = Array.from({ length: settings.workers }, () => this.#startWorker());
    this.#queue = new Queue(QUEUE, { connection: this.#connection });
    this.#queue.on("error", (error) => {
      if (!isInterrupted()) printError(`BullMQ: ${error.message}`);
    });
    stopOnInterrupt(this);
  }

  static async start(settings: Settings): Promise<BullMq> {
    const system = new BullMq(await startRedis(settings), settings);
    try {
      await Promise.all(system.#workers.map(waitUntilReady));
      await system.#queue.waitUntilReady();
      return system;
    } catch (error) {
      await system.stop();
      throw error;
    }
  }

  async submit(tasks: number, { type, data }: Task = NOOP_TASK): Promise<void> {
    // Close the listener, which would otherwise read the events of every task.
    const events = this.#events;
    this.#events = undefined;
    await (await events)?.close();
    if (tasks === 1) await this.#queue.add(type, data);
    else await this.#queue.addBulk(Array.from({ length: tasks }, () => ({ name: type, data })));
  }

  async run({ type, data }: Task = NOOP_TASK): Promise<void> {
    this.#events ??= this.#openQueueEvents();
    const events = await this.#events;
    const job: Job = await this.#queue.add(type, data);
    await job.waitUntilFinished(events, TIMEOUT_MS);
  }

  async idle(): Promise<void> {
    while ((await this.unfinished()) > 0) await sleep(IDLE_POLL_MS);
  }

  unfinished(): Promise<number> {
    return this.#queue.getJobCountByTypes(...UNFINISHED_STATES);
  }

  running(): Promise<number> {
    return this.#queue.getActiveCount();
  }

  async completions(tasks: number): Promise<readonly Completion[]> {
    const jobs = await this.#queue.getCompleted(0, tasks - 1);
    return jobs.map((job) => ({ data: job.data as unknown, atMs: job.finishedOn ?? Number.NaN }));
  }

  /** How many completed tasks were started more than once. */
  async countRestarted(): Promise<number> {
    const jobs = await this.#queue.getCompleted();
    return jobs.filter(({ attemptsStarted }) => attemptsStarted > 1).length;
  }

  pause(): Promise<void> {
    return this.#queue.pause();
  }

  resume(): Promise<void> {
    return this.#queue.resume();
  }

  async killWorker(): Promise<void> {
    const [job] = await this.#queue.getActive(0, 0);
    const at = this.#workers.findIndex(({ pid }) => String(pid) === job?.processedBy);
    const worker = this.#workers[at];
    if (worker === undefined) throw new Error("no worker is running a task");
    await killProcess(worker);
    this.#workers[at] = this.#startWorker();
  }

  parts(): Promise<readonly Part[]> {
    const workers = this.#workers.map(({ pid }) => (pid === undefined ? [] : [pid]));
    return Promise.resolve([
      ...(workers.length > 0 ? [{ name: "each worker", processes: workers }] : []),
      { name: "Redis", processes: [[this.#redis.pid]] },
      { name: "client", processes: [[process.pid]] },
    ]);
  }

  async stop(): Promise<void> {
    await (await this.#events)?.close();
    await this.#queue.close();
    await Promise.all(this.#workers.map(killProcess));
    await this.#redis.stop();
    cancelStopOnInterrupt(this);
  }

  get #connection(): { readonly host: string; readonly port: number } {
    return { host: "127.0.0.1", port: this.#redis.port };
  }

  #startWorker(): ChildProcess {
    return fork(WORKER, [this.#redis.port, QUEUE, this.settings.concurrency].map(String), {
      env: { ...process.env, ...this.settings.env },
    });
  }

  /** Starts from the last event, so that an event that arrives before the first read is not missed. */
  async #openQueueEvents(): Promise<QueueEvents> {
    const [last] = await this.#redis.withClient((client) =>
      client.xrevrange(`bull:${QUEUE}:events`, "+", "-", "COUNT", 1),
    );
    const events = new QueueEvents(QUEUE, {
      connection: this.#connection,
      lastEventId: last?.[0] ?? "0-0",
    });
    await events.waitUntilReady();
    return events;
  }
}

async function waitUntilReady(worker: ChildProcess): Promise<void> {
  const failed = once(worker, "exit").then(() => {
    throw new Error("a BullMQ worker exited during startup");
  });
  failed.catch(() => undefined);
  await Promise.race([once(worker, "message"), failed]);
}
