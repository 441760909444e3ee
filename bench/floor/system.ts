// Adapts the floor to the benchmark harness: starts its processes and acts as its client.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { mkdir, rm } from "node:fs/promises";
import path from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { Pool } from "undici";
import type { RedisServer } from "../../test/support/redis-server.js";
import type { Part } from "../measuring/cpu-time.js";
import { killed } from "../measuring/ended-process.js";
import { forget, remember } from "../measuring/interrupted.js";
import { compile } from "../raft/compile.js";
import { IDLE_POLL_MS, type LoadedSystem, NOTHING, type Setting } from "../systems/queue-system.js";
import { startRedis } from "../systems/redis.js";

const CONNECTIONS = 64;

export class Floor implements LoadedSystem {
  readonly name = "floor";
  readonly #redis: RedisServer;
  readonly #programs = compile(
    ["leader", "follower", "gateway"].map((name) => `bench/floor/${name}.ts`),
  );
  readonly #children: ChildProcess[] = [];
  /** Aborted when any child process exits. */
  readonly #broken = new AbortController();
  #http: Pool | undefined;

  private constructor(redis: RedisServer) {
    this.#redis = redis;
    remember(this);
  }

  static async start({ redisSync, workers, concurrency }: Setting): Promise<Floor> {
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
    while ((await this.#order({})) !== 0) await pause(IDLE_POLL_MS);
  }

  async pause(): Promise<void> {
    await this.#order({ paused: true });
  }

  async resume(): Promise<void> {
    await this.#order({ paused: false });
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
    await Promise.all(this.#children.map(killed));
    await this.#redis.stop();
    await rm(this.#programs, { recursive: true, force: true });
    forget(this);
  }

  async #start(workers: number, concurrency: number): Promise<void> {
    const logs = path.join(this.#programs, "logs");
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
    const child = fork(path.join(this.#programs, `bench/floor/${name}.js`), args.map(String));
    child.once("exit", () => this.#broken.abort(new Error(`the floor's ${name} exited`)));
    this.#children.push(child);
    return this.#heard(child);
  }

  /** @returns the number of unfinished tasks */
  async #order(order: { readonly paused?: boolean }): Promise<number> {
    const [leader] = this.#children;
    if (leader === undefined) throw new Error("the floor has no leader");
    leader.send(order);
    return this.#heard(leader);
  }

  async #heard(child: ChildProcess): Promise<number> {
    const [word] = (await once(child, "message", { signal: this.#broken.signal })) as [number];
    return word;
  }

  async #post(route: string, tasks: number): Promise<void> {
    const body = JSON.stringify(Array.from({ length: tasks }, () => NOTHING));
    const answer = await this.#http?.request({ method: "POST", path: route, body });
    await answer?.body.json();
  }
}
