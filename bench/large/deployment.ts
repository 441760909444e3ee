// A BullMQ producer and worker, with either one build's mesh or a plain Redis.
import { packageRoot } from "../../test/support/built-cli.js";
import type { RedisServer } from "../../test/support/redis-server.js";
import { waitFor } from "../../test/support/wait-for.js";
import { cliEntryOf } from "../measuring/builds.js";
import type { Part } from "../measuring/cpu-time.js";
import { Program } from "../measuring/program.js";
import { startRedis } from "../systems/redis.js";
import { Taskmesh } from "../systems/taskmesh.js";

const SETTINGS = { redisSync: "everysec", concurrency: 20, workers: 3 } as const;
const DRAIN_TIMEOUT_MS = 120_000;

export interface Target {
  /** A built clone, whose BullMQ and SDK are used. */
  readonly checkout: string;
  /** Undefined for BullMQ on Redis. */
  readonly nodes?: readonly string[];
  readonly redisUrl?: string;
}

export interface Additions {
  /** A job named "echo" returns its records. */
  readonly name?: "count" | "echo";
  readonly jobs?: number;
  readonly bytes?: number;
  readonly intervalMs?: number;
}

export interface Timings {
  /** Of the additions that succeeded. */
  readonly callsMs: readonly number[];
  /** The jobs that had not completed when the last addition returned. */
  readonly backlog: number;
  /** From the time at which each job was due until its completion. */
  readonly latenciesMs: readonly number[];
}

export class Deployment {
  readonly #producer: Program;
  readonly #worker: Program;
  #mesh: Taskmesh | undefined;
  #redis: RedisServer | undefined;
  #addedJobs = 0;
  #runs = 0;

  /** @param checkout a built clone, or undefined for BullMQ on Redis */
  constructor(
    readonly checkout: string | undefined,
    readonly env: NodeJS.ProcessEnv,
  ) {
    const options = { folder: new URL(".", import.meta.url), env, detached: false };
    this.#producer = new Program("producer", options);
    this.#worker = new Program("worker", options);
  }

  /** The runs beyond one per job. */
  get reruns(): number {
    return this.#runs - this.#addedJobs;
  }

  async start(): Promise<void> {
    const settings = JSON.stringify(await this.#startServers());
    await Promise.all(
      [this.#producer, this.#worker].map(async (program) => {
        await program.run(process.execPath, "application.mjs", program.name, settings);
        await program.request();
      }),
    );
  }

  /** Adds jobs, and waits until the worker has completed those that were accepted. */
  async run(additions: Additions): Promise<Timings> {
    const { callsMs } = await this.#producer.request<Pick<Timings, "callsMs">>(additions);
    this.#addedJobs += callsMs.length;
    const latenciesMs: number[] = [];
    let backlog: number | undefined;
    const hasDrained = async (): Promise<boolean> => {
      const progress = await this.#worker.request<{ runs: number; latenciesMs: number[] }>();
      this.#runs = progress.runs;
      latenciesMs.push(...progress.latenciesMs);
      backlog ??= callsMs.length - latenciesMs.length;
      return latenciesMs.length >= callsMs.length;
    };
    await waitFor("the worker has completed every job", hasDrained, DRAIN_TIMEOUT_MS);
    return { callsMs, backlog: backlog ?? 0, latenciesMs };
  }

  /** 0 on Redis. */
  async term(): Promise<number> {
    return (await this.#mesh?.mesh.http.cluster())?.term ?? 0;
  }

  async parts(): Promise<readonly Part[]> {
    const servers = (await this.#mesh?.parts()) ?? [
      { name: "Redis", processes: [[this.#redis?.pid ?? 0]] },
    ];
    return [
      ...servers.filter(({ name }) => name !== "client" && name !== "gateway"),
      ...this.#producer.parts(),
      ...this.#worker.parts(),
    ];
  }

  async stop(): Promise<void> {
    await Promise.all([this.#producer.stop(), this.#worker.stop()]);
    await Promise.all([this.#mesh?.stop(), this.#redis?.stop()]);
  }

  async #startServers(): Promise<Target> {
    const { checkout, env } = this;
    if (checkout === undefined) {
      this.#redis = await startRedis(SETTINGS);
      return { checkout: packageRoot, redisUrl: this.#redis.url };
    }
    const entry = cliEntryOf(checkout);
    this.#mesh = await Taskmesh.start({ ...SETTINGS, env }, {}, { entry });
    const { members } = await this.#mesh.mesh.http.cluster();
    return { checkout, nodes: members.map(({ address }) => address) };
  }
}
