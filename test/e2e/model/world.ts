// Holds the model and the real mesh for one test sequence, and compares them.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { expect } from "vitest";
import { OPERATIONS, type RoutedName } from "../../../src/contract/operations.js";
import type { HttpResponse, TaskView } from "../../support/mesh-http.js";
import type { TestMesh } from "../../support/start-mesh.js";
import {
  type Action,
  type RunOutcome,
  isFinished,
  Reference,
  type Spec,
  type Task,
} from "./reference.js";
import type { Script, ScriptedWorker } from "./scripted-worker.js";

export const HOUR_MS = 3_600_000;
/** Every sequence has its own queues of these names. */
export const QUEUES = ["plain", "other", "ordered"] as const;
const SETTLE_TIMEOUT_MS = Number(process.env["MODEL_SETTLE_MS"] ?? 30_000);
/** Above the size at which Redis stores data and results in keys of their own. */
const LARGE_PADDING = "x".repeat(3_000);

/** The fields that the model reads from responses. Each response has some of them. */
export interface View extends TaskView {
  readonly [field: string]: unknown;
  readonly data: { readonly n: number };
  readonly name: string;
  readonly count: number;
  readonly fired: number;
  readonly ids: readonly string[];
  readonly nextCursor: string | null;
  readonly durability: { readonly index: number };
  readonly lines: readonly { readonly message: string }[];
  readonly reasons: readonly { readonly code: string }[];
}

interface Request {
  /** The route's parameters, in order. */
  readonly path?: readonly string[] | undefined;
  readonly query?: Record<string, string | number | boolean | undefined>;
  readonly body?: unknown;
}

/** Tasks of different sequences never share a number. */
let lastNumber = 0;

export class World implements Script {
  readonly model = new Reference();
  readonly ids = new Map<number, string>();
  /** The log index of each task's first event, if Redis still has its events. */
  readonly eventsFrom = new Map<number, number>();
  /** Restores the latest backup. */
  restoreBackup: (() => Promise<void>) | undefined;
  readonly #prefix = randomUUID().slice(0, 8);

  constructor(
    readonly mesh: TestMesh,
    readonly worker: ScriptedWorker,
  ) {}

  async open(): Promise<void> {
    for (const queue of QUEUES) {
      this.model.queues.set(this.name(queue), { paused: false, isOrdered: queue === "ordered" });
    }
    const body = { perKey: { ordered: true } };
    await this.expectOk("limitQueue", { path: [this.name("ordered")], body });
  }

  /** Leaves nothing that could run during the next sequence. */
  async close(): Promise<void> {
    const { model } = this;
    for (const queue of model.queues.keys()) await this.expectOk("pauseQueue", { path: [queue] });
    for (const rules of model.queues.values()) rules.paused = true;
    const unfinished = model.tasks((task) => !isFinished(task));
    const ids = unfinished.map((task) => this.id(task));
    if (ids.length > 0) await this.expectOk("changeTasks", { body: { action: "cancel", ids } });
    model.cancel(unfinished);
    await this.settle();
  }

  /** The name of a queue, key or schedule in this sequence. */
  name(name: string): string {
    return `${this.#prefix}-${name}`;
  }

  get queueFilter(): string {
    return [...this.model.queues.keys()].join(",");
  }

  nextNumber(): number {
    return (lastNumber += 1);
  }

  id({ n }: Task): string {
    return this.ids.get(n) as string;
  }

  url(name: RoutedName, { path = [], query = {} }: Request): string {
    const parameters = [...path];
    const [, pattern = ""] = OPERATIONS[name].route.split(" ");
    const url = new URL(
      pattern.replaceAll(/:\w+/g, () => parameters.shift() ?? ""),
      this.mesh.http.url,
    );
    for (const [key, value] of Object.entries(query)) {
      if (value !== undefined) url.searchParams.set(key, String(value));
    }
    return url.href;
  }

  /** Retries the call after a 503, as a client does. Its `Idempotency-Key` makes that safe. */
  async call<T = View>(name: RoutedName, request: Request = {}): Promise<HttpResponse<T>> {
    const { http } = this.mesh;
    const [method = ""] = OPERATIONS[name].route.split(" ");
    const path = this.url(name, request).slice(http.url.length);
    const hasKey = "changes" in OPERATIONS[name] || name === "submitTask";
    const headers = hasKey ? { "idempotency-key": randomUUID() } : {};
    for (const deadlineMs = Date.now() + SETTLE_TIMEOUT_MS; ;) {
      const response = await http.call<T>(method, path, request.body, headers);
      if (response.status !== 503 || Date.now() > deadlineMs) return response;
      await sleep(50);
    }
  }

  async expectOk<T = View>(name: RoutedName, request?: Request): Promise<T> {
    const { status, body } = await this.call<T>(name, request);
    expect(status, `${name}: ${JSON.stringify(body)}`).toBeLessThan(300);
    return body;
  }

  /** Returns the items from every page of a list. */
  async readAllPages<T = View>(
    name: RoutedName,
    field: string,
    { path, query }: Request,
  ): Promise<T[]> {
    const items: T[] = [];
    let cursor: string | undefined;
    do {
      const page = await this.expectOk(name, { path, query: { ...query, cursor } });
      items.push(...(page[field] as T[]));
      cursor = page["nextCursor"] ?? undefined;
    } while (cursor !== undefined);
    return items;
  }

  submission(n: number, spec: Spec): object {
    const { queue, priority, maxAttempts, uniqueKey, idempotencyKey, onDependencyFailure } = spec;
    const start = n % 2 === 0 ? { delayMs: HOUR_MS } : { runAt: new Date(Date.now() + HOUR_MS) };
    const after = spec.after.map((one) => this.ids.get(one));
    return {
      ...{
        type: "scripted",
        data: dataOf(n),
        metadata: { n: String(n) },
        concurrencyKey: spec.key,
      },
      ...{ queue, priority, maxAttempts, uniqueKey, idempotencyKey },
      ...(spec.isDelayed && start),
      ...(spec.isBrief === true && { retention: { completedMs: 0 } }),
      ...(after.length > 0 && { after, onDependencyFailure }),
      backoff: { type: "fixed", delayMs: spec.hasLongBackoff ? HOUR_MS : 0, maxMs: HOUR_MS },
      timeoutMs: spec.autopilot === "timeout" ? 100 : HOUR_MS,
      deadlineMs: spec.unserved === "overdue" ? 50 : 2 * HOUR_MS,
      requires: spec.unserved === undefined ? [] : ["nobody"],
    };
  }

  instruction(task: Task, next: Action | { readonly kind: RunOutcome }): object {
    if (next.kind === "child")
      return { kind: "child", submission: this.submission(next.n, next.spec) };
    return next.kind === "complete" ? { ...next, result: resultOf(task.n) } : next;
  }

  /** The task's fields according to the model. */
  expected(task: Task): object {
    const { n, spec, attempts, phase } = task;
    const hasChildCounts =
      phase !== "completed" || task.children.every((one) => this.model.task(one).parent === n);
    return {
      ...{ data: dataOf(n, task.version), queue: spec.queue, priority: spec.priority, attempts },
      ...{ concurrencyKey: spec.key ?? null, uniqueKey: spec.uniqueKey ?? null },
      status: this.model.status(task),
      parent: this.ids.get(task.parent ?? -1) ?? null,
      result: phase === "completed" ? resultOf(n) : null,
      ...(task.error !== undefined && {
        error: task.error && {
          name: task.error,
          ...(task.error === "Boom" && { causes: [{ code: "EBOOM" }] }),
        },
      }),
      ...(phase === "waiting" && { waitsFor: task.waitsFor.map((one) => this.ids.get(one)) }),
      ...(task.children.length > 0 && hasChildCounts && { children: this.model.childCounts(task) }),
    };
  }

  /** Runs handlers until the model has nothing left to start, and the mesh agrees with it. */
  async settle(): Promise<View[]> {
    for (const deadlineMs = Date.now() + SETTLE_TIMEOUT_MS; ;) {
      this.worker.serve(this);
      this.model.expire("completed", ({ spec }) => spec.isBrief === true);
      try {
        const views = await this.#compare();
        this.worker.markSettled();
        return views;
      } catch (error) {
        if (Date.now() > deadlineMs) throw error;
      }
      await sleep(5);
    }
  }

  /** Returns one line per task, for a failure report. */
  async describe(): Promise<string> {
    const lines = this.model.tasksIncludingRemoved().map(async (task) => {
      const { n, spec, parent, children, actions, isRemoved } = task;
      const { body } = await this.mesh.http.call<Partial<View>>("GET", `/tasks/${this.id(task)}`);
      const { key, uniqueKey, after, onDependencyFailure } = spec;
      const relations = Object.entries({ key, uniqueKey, parent, children, after });
      return [
        `${n}: ${isRemoved ? "removed" : this.model.status(task)} in ${spec.queue}`,
        ...relations.flatMap(
          ([name, value = ""]) => (String(value) && `${name} ${String(value)}`) || [],
        ),
        ...(after.length > 0 ? [`or ${onDependencyFailure}`] : []),
        `[${actions.map(({ kind }) => kind).join()}]`,
        `| mesh: ${body.status} [${body.history?.map(({ outcome }) => outcome).join()}]`,
      ].join(" ");
    });
    return (await Promise.all(lines)).join("\n").replaceAll(this.name(""), "");
  }

  async #compare(): Promise<View[]> {
    const { model, worker } = this;
    const numbers = (matches: (task: Task) => boolean) => model.tasks(matches).map(({ n }) => n);
    expect(
      numbers((task) => model.obstacle(task) === undefined),
      "tasks that should have started",
    ).toEqual([]);
    const handlers = [...worker.idle.keys()].toSorted((a, b) => a - b);
    expect(handlers, "live handlers").toEqual(numbers(({ phase }) => phase === "running"));
    const query = { queue: this.queueFilter, order: "oldest", limit: 1_000 };
    const views = await this.readAllPages("listTasks", "tasks", { query });
    expect(
      views.map((view) => view["data"].n),
      "stored tasks",
    ).toEqual(numbers(() => true));
    for (const view of views) {
      const task = model.task(view["data"].n);
      this.ids.set(task.n, this.ids.get(task.n) ?? view.id);
      expect(view, `task ${task.n}`).toMatchObject({ id: this.id(task), ...this.expected(task) });
    }
    return views;
  }
}

export function dataOf(n: number, version = n): object {
  return version % 5 === 0 ? { n, version, padding: LARGE_PADDING } : { n, version };
}

function resultOf(n: number): object {
  return n % 3 === 0 ? { of: n, padding: LARGE_PADDING } : { of: n };
}
