// Adapts the floor to the benchmark harness: starts its processes and acts as its client.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { mkdir, rm } from "node:fs/promises";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Pool } from "undici";
import type { RedisServer } from "../../test/support/redis-server.js";
import type { Part } from "../measuring/cpu-time.js";
import { killProcess } from "../measuring/kill-process.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { compile } from "../raft/compile.js";
import {
  IDLE_POLL_MS,
  type MeasuredSystem,
  NOOP_TASK,
  type Settings,
} from "../systems/queue-system.js";
import { startRedis } from "../systems/redis.js";

const CONNECTIONS = 64;

export class Floor implements MeasuredSystem {
  readonly name = "floor";
  readonly #redis: RedisServer;
  readonly #buildFolder = compile(
    ["leader", "follower", "gateway"].map((name) => `bench/floor/${name}.ts`),
  );
  readonly #children: ChildProcess[] = [];
  /** Aborted when any child process exits. */
  readonly #childExited = new AbortController();
  #http: Pool | undefined;

  private constructor(redis: RedisServer) {
    this.#redis = redis;
    stopOnInterrupt(this);
  }

  static async start({ redisSync, workers, concurrency }: Settings): Promise<Floor> {
    const system = new Floor(await startRedis({ redisSync }));
    try {
      await system.#start(workers, concurrency);
      return system;
    } catch (error) {
      await system.stop();
      throw error;
    }
  }

  async submit(tasks: number): Promise<void> {
    await this.#post("/", tasks);
  }

  async run(): Promise<void> {
    await this.#post("/awaited", 1);
  }

  async idle(): Promise<void> {
    while ((await this.#sendControl({})) !== 0) await sleep(IDLE_POLL_MS);
  }

  async pause(): Promise<void> {
    await this.#sendControl({ paused: true });
  }

  async resume(): Promise<void> {
    await this.#sendControl({ paused: false });
  }

  parts(): Promise<readonly Part[]> {
    const [leader = [], gateway = [], ...followers] = this.#children.map(({ pid = 0 }) => [pid]);
    return Promise.resolve([
      { name: "leader", processes: [leader] },
      { name: "each follower", processes: followers },
      { name: "gateway", processes: [gateway] },
      { name: "Redis", processes: [[this.#redis.pid]] },
      { name: "client", processes: [[process.pid]] },
    ]);
  }

  async stop(): Promise<void> {
    await this.#http?.destroy();
    await Promise.all(this.#children.map(killProcess));
    await this.#redis.stop();
    await rm(this.#buildFolder, { recursive: true, force: true });
    cancelStopOnInterrupt(this);
  }

  async #start(workers: number, concurrency: number): Promise<void> {
    const logs = path.join(this.#buildFolder, "logs");
    await mkdir(logs);
    const port = await this.#spawn("leader", logs, workers, concurrency, this.#redis.port);
    const httpPort = await this.#spawn("gateway", port);
    for (let number = 1; number < workers; number += 1) {
      await this.#spawn("follower", logs, port, number);
    }
    this.#http = new Pool(`http://127.0.0.1:${httpPort}`, { connections: CONNECTIONS });
  }

  /** Resolves with the child's first message. */
  async #spawn(name: string, ...args: readonly (string | number)[]): Promise<number> {
    const child = fork(path.join(this.#buildFolder, `bench/floor/${name}.js`), args.map(String));
    child.once("exit", () => this.#childExited.abort(new Error(`the floor's ${name} exited`)));
    this.#children.push(child);
    return this.#nextMessage(child);
  }

  /** @returns the number of unfinished tasks */
  async #sendControl(control: { readonly paused?: boolean }): Promise<number> {
    const [leader] = this.#children;
    if (leader === undefined) throw new Error("the floor has no leader");
    leader.send(control);
    return this.#nextMessage(leader);
  }

  async #nextMessage(child: ChildProcess): Promise<number> {
    const [message] = (await once(child, "message", { signal: this.#childExited.signal })) as [
      number,
    ];
    return message;
  }

  async #post(route: string, tasks: number): Promise<void> {
    const body = JSON.stringify(Array.from({ length: tasks }, () => NOOP_TASK));
    const response = await this.#http?.request({ method: "POST", path: route, body });
    await response?.body.json();
  }
}
