// Each system with its servers, a producer process and a replaceable worker process.
import path from "node:path";
import { Redis } from "ioredis";
import { packageRoot } from "../../test/support/built-cli.js";
import { waitFor } from "../../test/support/wait-for.js";
import { cliEntryOf } from "../measuring/builds.js";
import type { Part } from "../measuring/cpu-time.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { Program } from "../measuring/program.js";
import { JetStream } from "../systems/jetstream.js";
import { QUEUE, type Settings } from "../systems/queue-system.js";
import { startRedis } from "../systems/redis.js";
import { Taskmesh } from "../systems/taskmesh.js";
import type { Case } from "./cases.js";
import { MissingToolError } from "./environments.js";
import { postgresStore, redisStore, type Store } from "./stores.js";

const folder = new URL(".", import.meta.url);
const SETTINGS = { redisSync: "everysec", concurrency: 50, workers: 3 } as const;

/** A request to a producer process. */
export interface Load extends Pick<Case, "bytes" | "batch" | "inFlight" | "latency"> {
  readonly type: string;
  readonly tasks: number;
}

/** The latencies that a producer or worker process has recorded since its last response. */
interface RecordedLatencies {
  readonly latenciesMs?: readonly number[];
}

export interface Host {
  readonly env: NodeJS.ProcessEnv;
  readonly python: string;
  readonly redisSync: Settings["redisSync"];
}

export interface Contender {
  readonly name: string;
  /** Starts the worker for a case, unless it is already running. */
  prepare(workload: Case): Promise<void>;
  submit(workload: Case, tasks: number): Promise<void>;
  /** Returns and clears the latencies of the tasks that were submitted for this case. */
  latenciesMs(workload: Case): Promise<readonly number[]>;
  pause(): Promise<void>;
  resume(): Promise<void>;
  /** Tasks without a stored result; Infinity until the store has every submission. */
  unfinished(): Promise<number>;
  parts(): Promise<readonly Part[]>;
  stop(): Promise<void>;
}

async function produce(
  producer: Program,
  workload: Case,
  tasks: number,
  prefix = "",
): Promise<void> {
  await producer.request({ ...workload, type: prefix + workload.type, tasks } satisfies Load);
}

async function latenciesOf(
  workload: Case,
  producer: Program,
  worker: Program,
): Promise<readonly number[]> {
  if (workload.latency === undefined) return [];
  const recorder = workload.latency === "started" ? worker : producer;
  return (await recorder.request<RecordedLatencies>()).latenciesMs ?? [];
}

/** @param checkout a built clone, whose servers and SDKs are used */
export async function startTaskmesh(
  name: string,
  checkout: string,
  host: Host,
): Promise<Contender> {
  const { python } = host;
  const pythonPath = path.join(checkout, "clients/python/src");
  const env = { ...host.env, BENCH_CHECKOUT: checkout, PYTHONPATH: pythonPath };
  const system = await Taskmesh.start(
    { ...SETTINGS, env },
    {},
    { name, entry: cliEntryOf(checkout) },
  );
  const nodes = (await system.mesh.http.workers()).map(({ address }) => address).join();
  const worker = new Program("worker", { folder, env: { ...env, TASKMESH_NODES: nodes } });
  const producer = new Program("producer", { folder, env });
  const program = [process.execPath, "program.mjs", "taskmesh", nodes, QUEUE] as const;
  await producer.run(...program);
  return {
    name: system.name,
    async prepare({ runtime, concurrency, type }) {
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
      if (runtime === "node") await worker.run(...program, String(concurrency), type);
      else await worker.run(python, "-m", "taskmesh", "worker", ...options);
      await waitFor("the new worker has replaced the previous one", async () => {
        const active = (await system.mesh.http.workers()).filter(({ state }) => state === "active");
        return (
          active.length === SETTINGS.workers + 1 && active.some(({ pid }) => pid === worker.pid)
        );
      });
    },
    async submit(workload, tasks) {
      await produce(producer, workload, tasks, workload.runtime === "asyncio" ? "async_" : "");
      // This task's log index lets `unfinished` detect when Redis has all of the producer's tasks.
      await system.submit(1);
    },
    latenciesMs: (workload) => latenciesOf(workload, producer, worker),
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

async function startBullMq(name: string, store: Store, { env }: Host): Promise<Contender> {
  const { queue } = store;
  const worker = new Program("worker", { folder, env });
  const producer = new Program("producer", { folder, env });
  const program = [process.execPath, "program.mjs", store.kind, store.url, QUEUE] as const;
  const bullMq: Contender = {
    name,
    prepare: ({ concurrency, bullMqConcurrency = concurrency }) =>
      worker.run(...program, String(bullMqConcurrency)),
    submit: (workload, tasks) => produce(producer, workload, tasks),
    latenciesMs: (workload) => latenciesOf(workload, producer, worker),
    pause: () => queue.pause(),
    resume: () => queue.resume(),
    unfinished: () => queue.getJobCountByTypes("waiting", "active"),
    parts: () =>
      Promise.resolve([
        ...worker.parts(),
        ...producer.parts(),
        ...store.parts(),
        { name: "client", processes: [[process.pid]] },
      ]),
    async stop() {
      await Promise.all([worker.stop(), producer.stop(), queue.close()]);
      await store.stop();
      cancelStopOnInterrupt(bullMq);
    },
  };
  stopOnInterrupt(bullMq);
  await producer.run(...program);
  return bullMq;
}

async function startJetStream({ env }: Host): Promise<Contender> {
  // Go makes its system calls without the C library.
  if (env["LD_PRELOAD"] !== undefined)
    throw new MissingToolError("cannot run on simulated hardware");
  const system = await JetStream.start();
  const worker = new Program("worker", { folder, env });
  const producer = new Program("producer", { folder, env });
  const program = [process.execPath, "program.mjs", "jetstream"] as const;
  await producer.run(...program, await system.streamLeader(), QUEUE);
  return {
    name: "JetStream",
    prepare: async ({ concurrency }) =>
      worker.run(...program, await system.consumerLeader(), QUEUE, String(concurrency)),
    submit: (workload, tasks) => produce(producer, workload, tasks),
    latenciesMs: (workload) => latenciesOf(workload, producer, worker),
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
async function startCelery({ env, python, redisSync }: Host): Promise<Contender> {
  const server = await startRedis({ redisSync, env });
  const [brokerUrl, resultsUrl] = [`${server.url}/0`, `${server.url}/1`];
  const [broker, results] = [new Redis(brokerUrl), new Redis(resultsUrl)];
  const brokerEnv = { ...env, CELERY_BROKER_URL: brokerUrl };
  const producer = new Program("producer", { folder, env: brokerEnv });
  const worker = new Program("worker", {
    folder,
    env: { ...brokerEnv, CELERY_RESULT_BACKEND: resultsUrl },
  });
  await producer.run(python, "celery_tasks.py", "backlog");
  let submitted = 0;
  const celery: Contender = {
    name: "Celery",
    prepare({ concurrency }) {
      const options = ["-c", String(concurrency), "-Q", QUEUE, "--without-mingle"];
      return worker.run(python, "-m", "celery", "-A", "celery_tasks", "worker", ...options);
    },
    submit(workload, tasks) {
      submitted += tasks;
      return produce(producer, workload, tasks);
    },
    latenciesMs: () => Promise.resolve([]),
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
      cancelStopOnInterrupt(celery);
    },
  };
  stopOnInterrupt(celery);
  return celery;
}

export const CONTENDERS = {
  taskmesh: (host) => startTaskmesh("taskmesh", packageRoot, host),
  BullMQ: async (host) => startBullMq("BullMQ", await redisStore(host, 0), host),
  "BullMQ-replicated": async (host) =>
    startBullMq("BullMQ-replicated", await redisStore(host, 2), host),
  "BullMQ-PostgreSQL": async (host) =>
    startBullMq("BullMQ-PostgreSQL", await postgresStore(host), host),
  Celery: startCelery,
  JetStream: startJetStream,
} satisfies Record<string, (host: Host) => Promise<Contender>>;
