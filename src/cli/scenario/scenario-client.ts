// The gateway client that scenarios use.
import type {
  ClusterJson,
  VerificationJson,
  WorkerJson,
  WorkersJson,
} from "../../contract/resources/cluster.js";
import type { BatchJson, TaskPage } from "../../contract/resources/responses.js";
import type { AttemptJson, TaskJson } from "../../contract/resources/task.js";
import type { LinkChangeResult } from "../../rpc/links/link-control.js";
import type { GatewayClient } from "../../tooling/gateway-client.js";
import { until } from "../../tooling/until.js";
import { ExitError } from "../../tooling/exit.js";

type Times = Pick<TaskJson, "startedAt" | "finishedAt">;
type WithTimesInMs<Value> = Omit<Value, keyof Times> &
  Readonly<Record<keyof Times, number | undefined>>;

/** A task with its start and finish times in milliseconds. */
export interface ObservedTask extends WithTimesInMs<
  Pick<TaskJson, "id" | "status" | "priority" | "workerId" | "fence">
> {
  readonly history: readonly WithTimesInMs<Pick<AttemptJson, "workerId" | "fence" | "outcome">>[];
}

function withTimesInMs<Value extends Times>({
  startedAt,
  finishedAt,
  ...rest
}: Value): WithTimesInMs<Value> {
  const toMs = (time: string | null) => (time === null ? undefined : Date.parse(time));
  return { ...rest, startedAt: toMs(startedAt), finishedAt: toMs(finishedAt) };
}

const TERMINAL_STATUSES = ["completed", "dead", "cancelled"];

/** Whether the task is in a terminal state. */
export function isFinished(task: ObservedTask): boolean {
  return TERMINAL_STATUSES.includes(task.status);
}

/** Whether the task completed, with exactly one successful attempt. */
export function completedOnce({ status, history }: ObservedTask): boolean {
  return (
    status === "completed" && history.filter(({ outcome }) => outcome === "completed").length === 1
  );
}

/** Log index of the task's first assignment, which reassignment does not change. Undefined before that. */
export function firstFence({ history, fence }: ObservedTask): number | undefined {
  return history[0]?.fence ?? fence ?? undefined;
}

/** The queue for all scenario tasks. */
export const QUEUE = "scenario";

const TASKS_PER_PAGE = 1_000;
const AUDIT_TIMEOUT_MS = 60_000;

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

  /** Returns the task IDs in order. */
  async submitAll(tasks: readonly NewTask[]): Promise<readonly string[]> {
    const body = tasks.map((task) => ({ ...task, queue: QUEUE }));
    const response = await this.#gateway.call<BatchJson>("/tasks/batch", { method: "POST", body });
    return response.results.map((result) => {
      if ("task" in result) return result.task.id;
      throw new ExitError(`a task was rejected: ${result.error.detail}`);
    });
  }

  /** Returns the task ID. */
  async submit(task: NewTask): Promise<string> {
    const body = { ...task, queue: QUEUE };
    const response = await this.#gateway.call<TaskJson>("/tasks", { method: "POST", body });
    return response.id;
  }

  /** Every task of the scenario, newest first. */
  async tasks(): Promise<readonly ObservedTask[]> {
    const allTasks: ObservedTask[] = [];
    let cursor: string | null = "";
    while (cursor !== null) {
      const query = new URLSearchParams({ queue: QUEUE, limit: String(TASKS_PER_PAGE) });
      if (cursor !== "") query.set("cursor", cursor);
      const response: TaskPage = await this.#gateway.call(`/tasks?${query.toString()}`);
      allTasks.push(
        ...response.tasks.map((task) => ({
          ...withTimesInMs(task),
          history: task.history.map(withTimesInMs),
        })),
      );
      cursor = response.nextCursor;
    }
    return allTasks;
  }

  async workers(): Promise<readonly WorkerJson[]> {
    return (await this.#gateway.call<WorkersJson>("/workers")).workers;
  }

  async cluster(): Promise<ClusterJson> {
    return this.#gateway.call<ClusterJson>("/cluster");
  }

  /** Cuts the link between two peers in both directions for `forMs`. Retries until both ends confirm. */
  async cut(from: string, to: string, forMs: number, signal: AbortSignal): Promise<void> {
    const body = { from, to, both: true, cut: true, forMs };
    const change = () => this.#changeLinks({ method: "PUT", body });
    await until(`the link from ${from} to ${to} is cut at both ends`, change, { signal });
  }

  /** Heals every link. Retries until every node confirms. */
  async heal(signal: AbortSignal): Promise<void> {
    const change = () => this.#changeLinks({ method: "DELETE" });
    await until("every link is healed", change, { signal });
  }

  /** A node on a busy machine can miss the gateway's timeout. Changes are idempotent, so they can be retried. */
  async #changeLinks(request: { method: "PUT" | "DELETE"; body?: unknown }): Promise<true> {
    const { unreachable } = await this.#gateway.call<LinkChangeResult>("/chaos/links", request);
    const [missed] = unreachable;
    if (missed !== undefined) throw new ExitError(`${missed.id} is unreachable: ${missed.reason}`);
    return true;
  }

  /** Counts the inconsistencies between Redis, the assignment table and the log. */
  async countInconsistencies(): Promise<number> {
    const options = { method: "POST", waitMs: AUDIT_TIMEOUT_MS } as const;
    return (await this.#gateway.call<VerificationJson>("/cluster/verify", options))
      .contradictionCount;
  }
}
