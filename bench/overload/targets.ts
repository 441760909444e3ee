// The servers of each overloaded system, and the calls that a second, light client makes to them.
import { Queue } from "bullmq";
import type { ClusterView, TaskView } from "../../test/support/mesh-http.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { QUEUE } from "../systems/queue-system.js";
import { startRedis } from "../systems/redis.js";
import { Taskmesh } from "../systems/taskmesh.js";

const SETTINGS = { redisSync: "everysec", concurrency: 10, workers: 3 } as const;
const DAY_MS = 86_400_000;

/** Where generators and workers connect. */
export interface Endpoints {
  /** The gateway, or BullMQ's Redis. */
  readonly url: string;
  readonly nodes: readonly string[];
  readonly queue: string;
}

/** No call is retried, so that the probes see every failure. */
export interface Target {
  readonly place: Endpoints;
  /** The generator that submits batches. */
  readonly batchKind: "http" | "bullmq";
  /** Process IDs by role. */
  readonly servers: Readonly<Record<string, readonly number[]>>;
  readonly health?: () => Promise<unknown>;
  readonly term?: () => Promise<number | undefined>;
  /** Returns the ID. A `delayed` task does not start during the benchmark. */
  submit(type: "noop" | "hold" | "delayed"): Promise<string>;
  cancel(id: string): Promise<unknown>;
  /** Identifies the task's current attempt; undefined if it is not running. */
  attempt(id: string): Promise<number | undefined>;
  /** Pending and running tasks; Infinity if the count is not up to date. */
  backlog(): Promise<number>;
  stop(): Promise<void>;
}

async function startTaskmesh(): Promise<Target> {
  const system = await Taskmesh.start(SETTINGS);
  const { mesh } = system;
  const call = async <Body>(method: string, path: string, body?: object): Promise<Body> => {
    const response = await mesh.http.call<Body>(method, path, body);
    if (response.status >= 300) throw new Error(`${method} ${path} returned ${response.status}`);
    return response.body;
  };
  const cluster = (): Promise<ClusterView> => call("GET", "/cluster");
  const nodes = (await mesh.http.workers()).map(({ address }) => address);
  return {
    place: { url: mesh.http.url, nodes, queue: QUEUE },
    batchKind: "http",
    servers: {
      node: mesh.nodeIds.map((id) => mesh.nodePid(id)),
      gateway: [mesh.gatewayPid()],
      Redis: [system.redis.pid],
    },
    health: () => call("GET", "/health"),
    term: async () => (await cluster()).leader?.term,
    async submit(type) {
      const task = type === "delayed" ? { type: "noop", delayMs: DAY_MS } : { type };
      return (await call<TaskView>("POST", "/tasks", { ...task, queue: QUEUE })).id;
    },
    cancel: (id) => call("DELETE", `/tasks/${id}`),
    async attempt(id) {
      const { status, fence } = await call<TaskView>("GET", `/tasks/${id}`);
      return status === "running" ? (fence ?? undefined) : undefined;
    },
    async backlog() {
      const { commitIndex } = await cluster();
      const { counts, redisAppliedIndex } = await cluster();
      if (counts === null || redisAppliedIndex < commitIndex) return Infinity;
      return counts.pending + counts.running;
    },
    stop: () => system.stop(),
  };
}

async function startBullMq(): Promise<Target> {
  const redis = await startRedis(SETTINGS);
  const queue = new Queue(QUEUE, { connection: { url: redis.url } });
  // The calls report their own failures.
  queue.on("error", () => undefined);
  const target: Target = {
    place: { url: redis.url, nodes: [], queue: QUEUE },
    batchKind: "bullmq",
    servers: { Redis: [redis.pid] },
    async submit(type) {
      return (await queue.add(type, null, type === "delayed" ? { delay: DAY_MS } : {})).id ?? "";
    },
    cancel: (id) => queue.remove(id),
    async attempt(id) {
      const isActive = (await queue.getJobState(id)) === "active";
      return isActive ? (await queue.getJob(id))?.attemptsStarted : undefined;
    },
    backlog: () => queue.getJobCountByTypes("waiting", "active"),
    async stop() {
      await queue.close();
      await redis.stop();
      cancelStopOnInterrupt(target);
    },
  };
  stopOnInterrupt(target);
  return target;
}

export const TARGETS = { taskmesh: startTaskmesh, BullMQ: startBullMq };
export type SystemName = keyof typeof TARGETS;
