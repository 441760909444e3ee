// Each system with its servers, a producer process and a replaceable worker process.
import { type ChildProcessByStdio, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import { fileURLToPath } from "node:url";
import { Redis } from "ioredis";
import { descendantsOf } from "../../test/support/process-tree.js";
import { waitFor } from "../../test/support/wait-for.js";
import type { Part } from "../measuring/cpu-time.js";
import { forget, remember } from "../measuring/interrupted.js";
import { BullMq } from "../systems/bullmq.js";
import { QUEUE } from "../systems/queue-system.js";
import { startRedis } from "../systems/redis.js";
import { Taskmesh } from "../systems/taskmesh.js";
import { BATCH, BATCHES_UNDER_WAY, submitInBatches } from "../systems/workloads.js";
import type { Case } from "./cases.js";

const HERE = fileURLToPath(new URL(".", import.meta.url));
const SETTING = { redisSync: "everysec", concurrency: 50, workers: 3 } as const;

/** A request to a producer process. */
export interface Load {
  readonly type: string;
  readonly tasks: number;
  readonly bytes: number;
  readonly batch: number;
  readonly inFlight: number;
}

export interface Host {
  readonly env: NodeJS.ProcessEnv;
  readonly python: string;
}

export interface Contender {
  readonly name: string;
  /** Starts the worker for a case, unless it is already running. */
  prepare(work: Case): Promise<void>;
  submit(work: Case, tasks: number): Promise<void>;
  pause(): Promise<void>;
  resume(): Promise<void>;
  /** Tasks without a result in Redis; Infinity until Redis has every submission. */
  unfinished(): Promise<number>;
  parts(): Promise<readonly Part[]>;
  stop(): Promise<void>;
}

/** Runs one command at a time, in its own process group so that pool processes stop with it. */
class Program {
  #command = "";
  #child: ChildProcessByStdio<Writable, Readable, null> | undefined;
  #lines: AsyncIterator<string> | undefined;
  #exited: Promise<unknown> | undefined;

  constructor(
    readonly name: string,
    readonly env: NodeJS.ProcessEnv,
  ) {}

  async run(program: string, ...args: readonly string[]): Promise<void> {
    const command = [program, ...args].join(" ");
    if (command === this.#command) return;
    await this.stop();
    const child = spawn(program, args, {
      cwd: HERE,
      env: { ...process.env, ...this.env },
      stdio: ["pipe", "pipe", "inherit"],
      detached: true,
    });
    this.#command = command;
    this.#child = child;
    this.#lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    this.#exited = new Promise((resolve) => child.once("exit", resolve));
    remember(this);
  }

  async produce({ type, bytes, isBacklog }: Case, tasks: number, prefix = ""): Promise<void> {
    const batch = isBacklog ? BATCH : 100;
    const load: Load = { type: prefix + type, tasks, bytes, batch, inFlight: BATCHES_UNDER_WAY };
    this.#child?.stdin.write(`${JSON.stringify(load)}\n`);
    if ((await this.#lines?.next())?.done !== false) throw new Error(`${this.#command} exited`);
  }

  get pid(): number | undefined {
    return this.#child?.pid;
  }

  parts(): readonly Part[] {
    const { pid } = this;
    if (pid === undefined) return [];
    return [{ name: this.name, processes: [[pid, ...descendantsOf(pid).map((one) => one.pid)]] }];
  }

  async stop(): Promise<void> {
    const child = this.#child;
    this.#child = undefined;
    this.#command = "";
    if (child?.pid !== undefined && child.exitCode === null && child.signalCode === null) {
      process.kill(-child.pid, "SIGKILL");
    }
    await this.#exited;
    forget(this);
  }
}

async function startTaskmesh({ env, python }: Host): Promise<Contender> {
  const system = await Taskmesh.start({ ...SETTING, env });
  const nodes = (await system.mesh.http.workers()).map(({ address }) => address).join();
  const worker = new Program("worker", { ...env, TASKMESH_NODES: nodes });
  const producer = new Program("producer", env);
  const program = [process.execPath, "program.mjs", "taskmesh", nodes, QUEUE] as const;
  await producer.run(...program);
  return {
    name: system.name,
    async prepare({ runtime, concurrency }) {
      if (runtime === "embedded") return worker.stop();
      const pool = runtime === "process" ? "process" : "thread";
      const options = [
        "-A",
        "taskmesh_tasks",
        "-c",
        String(concurrency),
        "-P",
        pool,
        "-l",
        "error",
      ];
      if (runtime === "node") await worker.run(...program, String(concurrency));
      else await worker.run(python, "-m", "taskmesh", "worker", ...options);
      await waitFor("the new worker has replaced the previous one", async () => {
        const active = (await system.mesh.http.workers()).filter(({ state }) => state === "active");
        return (
          active.length === SETTING.workers + 1 && active.some(({ pid }) => pid === worker.pid)
        );
      });
    },
    async submit(work, tasks) {
      if (work.runtime === "embedded") return submitInBatches(system, tasks);
      await producer.produce(work, tasks, work.runtime === "asyncio" ? "async_" : "");
      // The index of this task tells `unfinished` when Redis has all of the producer's tasks.
      await system.submit(1);
    },
    pause: () => system.pause(),
    resume: () => system.resume(),
    unfinished: () => system.unfinished(),
    parts: async () => [...worker.parts(), ...producer.parts(), ...(await system.parts())],
    async stop() {
      await Promise.all([worker.stop(), producer.stop()]);
      await system.stop();
    },
  };
}

async function startBullMq({ env }: Host): Promise<Contender> {
  const system = await BullMq.start({ ...SETTING, workers: 0, env });
  const worker = new Program("worker", env);
  const producer = new Program("producer", env);
  const program = [process.execPath, "program.mjs", "BullMQ", system.redisUrl, QUEUE] as const;
  await producer.run(...program);
  return {
    name: system.name,
    async prepare({ runtime, concurrency }) {
      await system.setWorkers(runtime === "embedded" ? SETTING.workers : 0);
      await (runtime === "embedded" ? worker.stop() : worker.run(...program, String(concurrency)));
    },
    submit: (work, tasks) =>
      work.runtime === "embedded" ? submitInBatches(system, tasks) : producer.produce(work, tasks),
    pause: () => system.pause(),
    resume: () => system.resume(),
    unfinished: () => system.unfinished(),
    parts: async () => [...worker.parts(), ...producer.parts(), ...(await system.parts())],
    async stop() {
      await Promise.all([worker.stop(), producer.stop()]);
      await system.stop();
    },
  };
}

/** Celery cannot pause a queue, so the backlog is built in another list and then renamed. */
async function startCelery({ env, python }: Host): Promise<Contender> {
  const server = await startRedis({ ...SETTING, env });
  const [brokerUrl, resultsUrl] = [`${server.url}/0`, `${server.url}/1`];
  const [broker, results] = [new Redis(brokerUrl), new Redis(resultsUrl)];
  const producer = new Program("producer", { ...env, CELERY_BROKER_URL: brokerUrl });
  const worker = new Program("worker", { ...producer.env, CELERY_RESULT_BACKEND: resultsUrl });
  await producer.run(python, "celery_tasks.py", "backlog");
  let submitted = 0;
  const celery: Contender = {
    name: "Celery",
    prepare({ concurrency }) {
      const options = ["-c", String(concurrency), "-Q", QUEUE, "--without-mingle"];
      return worker.run(python, "-m", "celery", "-A", "celery_tasks", "worker", ...options);
    },
    submit(work, tasks) {
      submitted += tasks;
      return producer.produce(work, tasks);
    },
    pause: () => Promise.resolve(),
    async resume() {
      await broker.rename("backlog", QUEUE);
    },
    unfinished: async () => submitted - (await results.dbsize()),
    parts: () => Promise.resolve([...worker.parts(), { name: "Redis", processes: [[server.pid]] }]),
    async stop() {
      await Promise.all([worker.stop(), producer.stop()]);
      broker.disconnect();
      results.disconnect();
      await server.stop();
      forget(celery);
    },
  };
  remember(celery);
  return celery;
}

export const CONTENDERS = { taskmesh: startTaskmesh, BullMQ: startBullMq, Celery: startCelery };
