// Runs Asynq in a typical deployment: worker processes on one Redis and its own client, all in Go.
import { setTimeout as pause } from "node:timers/promises";
import type { RedisServer } from "../../test/support/redis-server.js";
import type { Part } from "../measuring/cpu-time.js";
import { forget, remember } from "../measuring/interrupted.js";
import { AsynqProcess } from "./asynq-process.js";
import {
  type Completion,
  IDLE_POLL_MS,
  NOTHING,
  QUEUE,
  type QueueSystem,
  type Setting,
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
    readonly setting: Setting,
  ) {
    this.#redis = redis;
    this.#client = new AsynqProcess(redis.port, QUEUE, 0);
    this.#workers = Array.from({ length: setting.workers }, () => this.#worker());
    remember(this);
  }

  /** The program must already be built. */
  static async start(setting: Setting): Promise<Asynq> {
    const system = new Asynq(await startRedis(setting), setting);
    try {
      await Promise.all([system.#client, ...system.#workers].map((one) => one.ready()));
      return system;
    } catch (error) {
      await system.stop();
      throw error;
    }
  }

  async submit(tasks: number, task: Task = NOTHING): Promise<void> {
    await this.#client.ask({ do: "submit", tasks, ...task });
  }

  async run(task: Task = NOTHING): Promise<void> {
    await this.#client.ask({ do: "run", ...task });
  }

  async idle(): Promise<void> {
    while ((await this.#client.ask({ do: "unfinished" })) !== 0) await pause(IDLE_POLL_MS);
  }

  async running(): Promise<number> {
    return Number(await this.#client.ask({ do: "running" }));
  }

  async completions(tasks: number): Promise<readonly Completion[]> {
    return (await this.#client.ask({ do: "completions", tasks })) as readonly Completion[];
  }

  async pause(): Promise<void> {
    await this.#client.ask({ do: "pause" });
  }

  async resume(): Promise<void> {
    await this.#client.ask({ do: "resume" });
  }

  async killWorker(): Promise<void> {
    for (const [at, worker] of this.#workers.entries()) {
      if ((await worker.ask({ do: "handling" })) === 0) continue;
      await worker.kill();
      this.#workers[at] = this.#worker();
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
    forget(this);
  }

  #worker(): AsynqProcess {
    return new AsynqProcess(this.#redis.port, QUEUE, this.setting.concurrency);
  }
}
