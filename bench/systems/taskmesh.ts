// Runs taskmesh in a typical deployment: `taskmesh up` with nodes that sync their logs, called over HTTP.
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Pool } from "undici";
import { print } from "../../src/cli/terminal/output.js";
import type { Part } from "../measuring/cpu-time.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { cliEntry } from "../../test/support/built-cli.js";
import type { Counts, ProblemView } from "../../test/support/mesh-http.js";
import { MeshProcess } from "../../test/support/mesh-process.js";
import { descendantsOf } from "../../test/support/process-tree.js";
import type { RedisServer } from "../../test/support/redis-server.js";
import { waitFor } from "../../test/support/wait-for.js";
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

const CONNECTIONS = 64;
/** The mesh could not accept the request in time. Batch items use this status too. */
const OVERLOADED = 503;
const PAGE_SIZE = 1_000;
const HOLD_MS = 3_600_000;

interface Submitted {
  readonly id: string;
  readonly durability: { readonly index: number };
}

interface BatchResponse {
  readonly results: readonly { readonly task?: Submitted; readonly error?: ProblemView }[];
}

interface TaskPage {
  readonly tasks: readonly { readonly data: unknown; readonly finishedAt: string }[];
  readonly nextCursor: string | null;
}

interface ClusterResponse {
  readonly redisAppliedIndex: number;
  readonly counts: Counts | null;
}

export class Taskmesh implements QueueSystem {
  readonly #http: Pool;
  /** The log index of the last acknowledged submission. */
  #lastIndex = 0;
  /** Submissions that were retried after a 503: they cost time, and may run twice. */
  #retriedCount = 0;

  private constructor(
    readonly name: string,
    readonly mesh: MeshProcess,
    readonly redis: RedisServer,
  ) {
    const connect = tlsOptionsOf(mesh);
    this.#http = new Pool(mesh.http.url, { connections: CONNECTIONS, ...(connect && { connect }) });
    stopOnInterrupt(this);
  }

  /**
   * @param worker overrides for the config's `worker` section
   * @param tls whether to use TLS on all connections except those to Redis
   * @param tokens whether every call needs a token, which only `mesh.http` sends
   */
  static async start(
    settings: Settings,
    worker: Readonly<Record<string, unknown>> = {},
    { name = "taskmesh", tls = false, tokens = false, entry = cliEntry } = {},
  ): Promise<Taskmesh> {
    const { concurrency, workers, env } = settings;
    const redis = await startRedis(settings);
    try {
      const mesh = await MeshProcess.start({
        nodes: workers,
        tls,
        tokens,
        entry,
        config: {
          log: { level: "error", format: "json" },
          worker: { concurrency, ...worker },
        },
        env: { ...env, REDIS_URL: redis.url },
      });
      await mesh.waitUntilHealthy();
      return new Taskmesh(name, mesh, redis);
    } catch (error) {
      await redis.stop();
      throw error;
    }
  }

  async submit(tasks: number, task: Task = NOOP_TASK): Promise<void> {
    if (tasks === 1) {
      await this.#submitOne(task);
      return;
    }
    const items = Array.from({ length: tasks }, () => ({ ...task, queue: QUEUE }));
    const { results } = await this.#call<BatchResponse>("POST", "/tasks/batch", items);
    let retryCount = 0;
    for (const { task: accepted, error } of results) {
      if (accepted !== undefined)
        this.#lastIndex = Math.max(this.#lastIndex, accepted.durability.index);
      else if (error?.status === OVERLOADED) retryCount += 1;
      else throw new Error(`a task was rejected: ${JSON.stringify(error)}`);
    }
    if (retryCount === 0) return;
    this.#retriedCount += retryCount;
    await this.submit(retryCount, task);
  }

  async run(task: Task = NOOP_TASK): Promise<void> {
    const id = await this.#submitOne(task);
    await this.#call("GET", `/tasks/${id}?wait=30s`);
  }

  async idle(): Promise<void> {
    while ((await this.unfinished()) > 0) await sleep(IDLE_POLL_MS);
  }

  /** Counts unfinished tasks. Returns Infinity until Redis reflects the last submission. */
  async unfinished(): Promise<number> {
    const { redisAppliedIndex, counts } = await this.#call<ClusterResponse>("GET", "/cluster");
    if (counts === null || redisAppliedIndex < this.#lastIndex) return Infinity;
    if (counts.dead > 0) throw new Error(`${counts.dead} tasks are dead`);
    return counts.scheduled + counts.pending + counts.running;
  }

  async running(): Promise<number> {
    const { counts } = await this.#call<ClusterResponse>("GET", "/cluster");
    return counts?.running ?? 0;
  }

  async completions(tasks: number): Promise<readonly Completion[]> {
    const found: Completion[] = [];
    let cursor: string | null = "";
    while (cursor !== null && found.length < tasks) {
      const cursorQuery = cursor === "" ? "" : `&cursor=${encodeURIComponent(cursor)}`;
      const path = `/tasks?status=completed&limit=${Math.min(PAGE_SIZE, tasks - found.length)}${cursorQuery}`;
      const page: TaskPage = await this.#call("GET", path);
      found.push(
        ...page.tasks.map(({ data, finishedAt }) => ({ data, atMs: Date.parse(finishedAt) })),
      );
      cursor = page.nextCursor;
    }
    return found;
  }

  /** How many completed tasks were assigned more than once. */
  async countRestarted(): Promise<number> {
    const tasks = await this.mesh.http.tasksOf(QUEUE, "completed");
    return tasks.filter(({ history }) => history.length > 1).length;
  }

  async pause(): Promise<void> {
    await this.#call("POST", `/queues/${QUEUE}/pause`);
  }

  async resume(): Promise<void> {
    await this.#call("POST", `/queues/${QUEUE}/resume`);
  }

  /**
   * Fills every slot with a long task, so that later tasks stay pending.
   * @returns a function that cancels the long tasks
   */
  async holdSlots(): Promise<() => Promise<void>> {
    const slots = (await this.mesh.http.workers()).reduce((sum, one) => sum + one.concurrency, 0);
    const longTask = { type: "sleep", data: { ms: HOLD_MS }, priority: "high" };
    const longTaskIds = await Promise.all(
      Array.from({ length: slots }, () => this.#submitOne(longTask)),
    );
    await waitFor("every slot is busy", async () => (await this.running()) === slots);
    return async () => {
      await Promise.all(longTaskIds.map((id) => this.#call("DELETE", `/tasks/${id}`)));
    };
  }

  /** Reads the first page of the newest tasks. */
  async readFirstPage(): Promise<void> {
    await this.#call("GET", "/tasks");
  }

  async killWorker(): Promise<void> {
    const workers = await this.mesh.http.workers();
    const busy = workers.find(({ role, running }) => role !== "leader" && running > 0);
    if (busy === undefined) throw new Error("no follower runs a task");
    process.kill(busy.pid, "SIGKILL");
  }

  async killLeader(): Promise<void> {
    process.kill(this.mesh.nodePid(await this.mesh.leaderId()), "SIGKILL");
  }

  async parts(): Promise<readonly Part[]> {
    const leader = await this.mesh.leaderId();
    const followers = this.mesh.nodeIds.filter((id) => id !== leader);
    const tree = (pid: number) => [pid, ...descendantsOf(pid).map((child) => child.pid)];
    return [
      { name: "leader", processes: [tree(this.mesh.nodePid(leader))] },
      { name: "each follower", processes: followers.map((id) => tree(this.mesh.nodePid(id))) },
      { name: "gateway", processes: [[this.mesh.gatewayPid()]] },
      { name: "Redis", processes: [[this.redis.pid]] },
      { name: "client", processes: [[process.pid]] },
    ];
  }

  async stop(): Promise<void> {
    if (this.#retriedCount > 0) print(`${this.#retriedCount} submissions were retried after a 503`);
    await this.#http.destroy();
    await this.mesh.close();
    await this.redis.stop();
    cancelStopOnInterrupt(this);
  }

  async #submitOne(task: object): Promise<string> {
    const { id, durability } = await this.#call<Submitted>("POST", "/tasks", {
      ...task,
      queue: QUEUE,
    });
    this.#lastIndex = Math.max(this.#lastIndex, durability.index);
    return id;
  }

  /** Retries after the Retry-After delay, as a real client would. */
  async #call<T>(method: "GET" | "POST" | "DELETE", path: string, body?: unknown): Promise<T> {
    for (;;) {
      const response = await this.#http.request({
        method,
        path,
        ...(body === undefined
          ? {}
          : { body: JSON.stringify(body), headers: { "content-type": "application/json" } }),
      });
      const text = await response.body.text();
      if (response.statusCode < 300) return JSON.parse(text) as T;
      const retryAfterSeconds = Number(response.headers["retry-after"]);
      if (!Number.isFinite(retryAfterSeconds)) {
        throw new Error(`${method} ${path} returned ${response.statusCode}: ${text}`);
      }
      if (method === "POST") this.#retriedCount += 1;
      await sleep(retryAfterSeconds * 1_000);
    }
  }
}

/** The client presents a certificate, as an application would. */
function tlsOptionsOf({ clientFiles: files }: MeshProcess) {
  if (files === undefined) return undefined;
  const [ca, cert, key] = [files.ca, files.certificate, files.key].map((file) =>
    readFileSync(file),
  );
  return { ca, cert, key };
}
