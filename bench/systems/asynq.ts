// Runs Asynq in a typical deployment: worker processes on one Redis and its own client, all in Go.
import { setTimeout as sleep } from "node:timers/promises";
import type { RedisServer } from "../../test/support/redis-server.js";
import type { Part } from "../measuring/cpu-time.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { AsynqProcess } from "./asynq-process.js";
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

export class Asynq implements QueueSystem {
  readonly name = "Asynq";

  readonly #redis: RedisServer;
  readonly #client: AsynqProcess;
  readonly #workers: AsynqProcess[];

  private constructor(
    redis: RedisServer,
    readonly settings: Settings,
  ) {
    this.#redis = redis;
    this.#client = new AsynqProcess(redis.port, QUEUE, 0);
    this.#workers = Array.from({ length: settings.workers }, () => this.#startWorker());
    stopOnInterrupt(this);
  }

  /** The program must already be built. */
  static async start(settings: Settings): Promise<Asynq> {
    const system = new Asynq(await startRedis(settings), settings);
    try {
      await Promise.all([system.#client, ...system.#workers].map((one) => one.ready()));
      return system;
    } catch (error) {
      await system.stop();
      throw error;
    }
  }

  async submit(tasks: number, task: Task = NOOP_TASK): Promise<void> {
    await this.#client.request({ do: "submit", tasks, ...task });
  }

  async run(task: Task = NOOP_TASK): Promise<void> {
    await this.#client.request({ do: "run", ...task });
  }

  async idle(): Promise<void> {
    while ((await this.#client.request({ do: "unfinished" })) !== 0) await sleep(IDLE_POLL_MS);
  }

  async running(): Promise<number> {
    return Number(await this.#client.request({ do: "running" }));
  }

  async completions(tasks: number): Promise<readonly Completion[]> {
    return (await this.#client.request({ do: "completions", tasks })) as readonly Completion[];
  }

  async pause(): Promise<void> {
    await this.#client.request({ do: "pause" });
  }

  async resume(): Promise<void> {
    await this.#client.request({ do: "resume" });
  }

  async killWorker(): Promise<void> {
    for (const [at, worker] of this.#workers.entries()) {
      if ((await worker.request({ do: "handling" })) === 0) continue;
      await worker.kill();
      this.#workers[at] = this.#startWorker();
      return;
    }
    throw new Error("no worker is running a task");
  }

  parts(): Promise<readonly Part[]> {
    return Promise.resolve([
      { name: "each worker", processes: this.#workers.map(({ pid }) => [pid]) },
      { name: "Redis", processes: [[this.#redis.pid]] },
      { name: "client", processes: [[this.#client.pid]] },
    ]);
  }

  async stop(): Promise<void> {
    await Promise.all([this.#client, ...this.#workers].map((one) => one.kill()));
    await this.#redis.stop();
    cancelStopOnInterrupt(this);
  }

  #startWorker(): AsynqProcess {
    return new AsynqProcess(this.#redis.port, QUEUE, this.settings.concurrency);
  }
}
