// What scenarios ask of the mesh through its gateway, like any client.
import { z } from "zod";
import type { GatewayClient } from "../connect/gateway-client.js";
import { ExitError } from "../exit.js";

// Tasks as the gateway shows them, as far as a scenario looks at them; times in milliseconds.

const timeMs = z
  .string()
  .nullable()
  .transform((text) => (text === null ? undefined : Date.parse(text)));

const attempt = z.object({
  workerId: z.string().nullable(),
  fence: z.number(),
  startedAt: timeMs,
  finishedAt: timeMs,
  outcome: z.string(),
});

/** The part of a task's JSON that scenarios read. */
const observedTask = z.object({
  id: z.string(),
  status: z.string(),
  priority: z.number(),
  workerId: z.string().nullable(),
  fence: z.number().nullable(),
  startedAt: timeMs,
  finishedAt: timeMs,
  history: z.array(attempt),
});

export type ObservedTask = Readonly<z.infer<typeof observedTask>>;

const ENDED = ["completed", "dead", "cancelled"];

/** Whether it has reached its one end. */
export function hasEnded(task: ObservedTask): boolean {
  return ENDED.includes(task.status);
}

/** Whether it completed, and one attempt alone did so. */
export function completedOnce({ status, history }: ObservedTask): boolean {
  return (
    status === "completed" && history.filter(({ outcome }) => outcome === "completed").length === 1
  );
}

/** Log index of its first assignment, which no later loss moves; undefined before. */
export function firstFence({ history, fence }: ObservedTask): number | undefined {
  return history[0]?.fence ?? fence ?? undefined;
}

/** The queue that the tasks of a scenario go to. */
export const QUEUE = "scenario";

const PAGE_TASKS = 1_000;
const AUDIT_MS = 60_000;

const submitted = z.object({ results: z.array(z.object({ task: z.object({ id: z.string() }) })) });
const page = z.object({ tasks: z.array(observedTask), nextCursor: z.string().nullable() });
const workers = z.object({
  workers: z.array(z.object({ id: z.string(), role: z.string(), state: z.string() })),
});
const cluster = z.object({
  leader: z.object({ id: z.string(), address: z.string(), term: z.number() }).nullable(),
  members: z.array(z.object({ id: z.string(), voter: z.boolean() })),
  commitIndex: z.number(),
  redisAppliedIndex: z.number(),
  redis: z.object({ connected: z.boolean() }),
});
const audit = z.object({ contradictionCount: z.number() });

export type ClusterSight = Readonly<z.infer<typeof cluster>>;
export type WorkerSight = Readonly<z.infer<typeof workers>["workers"][number]>;

/** A task to submit. */
export interface NewTask {
  readonly type: "sleep" | "process";
  readonly data: unknown;
  readonly priority?: "high" | "normal";
}

export class ScenarioClient {
  readonly #gateway: GatewayClient;

  constructor(gateway: GatewayClient) {
    this.#gateway = gateway;
  }

  get url(): string {
    return this.#gateway.url;
  }

  /** Ids of the tasks, in their order. */
  async submitAll(tasks: readonly NewTask[]): Promise<readonly string[]> {
    const body = tasks.map((task) => ({ ...task, queue: QUEUE }));
    const answer = await this.#gateway.call("/tasks/batch", { method: "POST", body });
    return submitted.parse(answer).results.map(({ task }) => task.id);
  }

  /** Id of the task. */
  async submit(task: NewTask): Promise<string> {
    const body = { ...task, queue: QUEUE };
    const answer = await this.#gateway.call("/tasks", { method: "POST", body });
    return z.object({ id: z.string() }).parse(answer).id;
  }

  /** Every task of the scenario, newest first. */
  async tasks(): Promise<readonly ObservedTask[]> {
    const found: ObservedTask[] = [];
    let cursor: string | null = "";
    while (cursor !== null) {
      const query = new URLSearchParams({ queue: QUEUE, limit: String(PAGE_TASKS) });
      if (cursor !== "") query.set("cursor", cursor);
      const answer = page.parse(await this.#gateway.call(`/tasks?${query.toString()}`));
      found.push(...answer.tasks);
      cursor = answer.nextCursor;
    }
    return found;
  }

  async workers(): Promise<readonly WorkerSight[]> {
    return workers.parse(await this.#gateway.call("/workers")).workers;
  }

  async cluster(): Promise<ClusterSight> {
    return cluster.parse(await this.#gateway.call("/cluster"));
  }

  /** Cuts the link between two peers, both ways, for a time. */
  async cut(from: string, to: string, forMs: number): Promise<void> {
    const body = { from, to, both: true, cut: true, forMs };
    const answer = await this.#gateway.call("/chaos/links", { method: "PUT", body });
    const { at } = z.object({ at: z.array(z.string()) }).parse(answer);
    if (at.length < 2) throw new ExitError(`the link from ${from} to ${to} is cut at only one end`);
  }

  /** Heals every link. */
  async heal(): Promise<void> {
    await this.#gateway.call("/chaos/links", { method: "DELETE" });
  }

  /** Contradictions between Redis, the assignment table and the log. */
  async contradictions(): Promise<number> {
    const options = { method: "POST", waitMs: AUDIT_MS } as const;
    return audit.parse(await this.#gateway.call("/cluster/verify", options)).contradictionCount;
  }
}
