// The reference model of named limits, and of the settings of single keys.
import type { ConfigureLimitCommand } from "../../../../src/gen/mesh/v1/command.js";
import type { Limit } from "../../../../src/gen/mesh/v1/limit.js";
import type { RateLimit } from "../../../../src/gen/mesh/v1/queue.js";
import type { Task, Tasks } from "./tasks.js";

export type Certainty = "certain" | "possible";

export interface Start {
  readonly task: Task;
  readonly atMs: number;
}

interface Scope {
  /** A name, or a key with its queue, which is empty for all queues. */
  readonly id: { readonly name: string; readonly key: string; readonly queue: string };
  limit: Partial<Limit>;
  /** The starts since its rate was set. */
  starts: Start[];
}

/** The longest that a named limit of the workload can delay a task after the previous start. */
const MAX_NAMED_DELAY_MS = 1_000;

/** Whether one more start at `nowMs` may exceed the even spacing of a rate. */
export function exceedsSpacing(
  rate: RateLimit,
  starts: readonly Start[],
  nowMs: number,
  certainty: Certainty,
): boolean {
  if (certainty === "possible") return (starts.at(-1)?.atMs ?? 0) + rate.perMs >= nowMs;
  // The clock counts whole milliseconds, so a window includes its last one.
  return starts.some(
    ({ atMs }, at) =>
      starts.length + 1 - at >= rate.burst + ((nowMs - atMs + 1) * rate.count) / rate.perMs,
  );
}

function amountOf({ definition }: Task, { id }: Scope): number {
  if (id.name !== "")
    return definition.uses?.items.find(({ name }) => name === id.name)?.amount ?? 0;
  return Number(definition.concurrencyKey === id.key && ["", definition.queue].includes(id.queue));
}

export class Limits {
  #scopes: Scope[] = [];
  #lastUseMs = 0;

  constructor(readonly tasks: Tasks) {}

  configure(command: ConfigureLimitCommand): void {
    const { name, key, queues, everywhere, fields, limit, blockMs, removes } = command;
    const find = (queue: string): Scope | undefined =>
      this.#scopes.find(({ id }) => id.name === name && id.key === key && id.queue === queue);
    const selectedQueues = name === "" ? queues : [""];
    for (const queue of blockMs === undefined ? selectedQueues : [])
      if (!find(queue)) this.#scopes.push({ id: { name, key, queue }, limit: {}, starts: [] });
    const selected = everywhere
      ? this.#scopes.filter(({ id }) => id.key === key)
      : selectedQueues.flatMap((queue) => find(queue) ?? []);
    for (const scope of selected) {
      for (const field of fields) Object.assign(scope.limit, { [field]: limit?.[field as "rate"] });
      if (fields.includes("rate")) scope.starts = [];
      const untilMs = Math.max(scope.limit.blockedUntilMs ?? 0, this.tasks.nowMs + (blockMs ?? 0));
      if (blockMs !== undefined) scope.limit.blockedUntilMs = blockMs === 0 ? 0 : untilMs;
    }
    if (removes) this.#scopes = this.#scopes.filter((scope) => !selected.includes(scope));
  }

  /** The settings that replace those for every key of the task's queue. */
  overrideOf({ definition }: Task): Partial<Limit> {
    const { queue, concurrencyKey } = definition;
    return (
      this.#scopes.find(({ id }) => id.key === concurrencyKey && id.queue === queue)?.limit ?? {}
    );
  }

  recordStart(task: Task): void {
    const atMs = this.tasks.nowMs;
    if (task.definition.uses !== undefined) this.#lastUseMs = atMs;
    for (const scope of this.#scopes)
      if (amountOf(task, scope) > 0) scope.starts.push({ task, atMs });
  }

  obstacle(task: Task, nowMs: number, certainty: Certainty): string | undefined {
    const scope = this.#scopes.find(
      (one) => amountOf(task, one) > 0 && this.#isClosed(one, task, nowMs, certainty),
    );
    return scope && `${scope.id.name || scope.id.key} is paused, blocked or at a limit`;
  }

  #isClosed(scope: Scope, task: Task, nowMs: number, certainty: Certainty): boolean {
    const { paused, blockedUntilMs = 0, concurrency = 0, rate } = scope.limit;
    const running = this.tasks.where(({ status }) => status === "running");
    if (paused === true || blockedUntilMs > nowMs) return true;
    const own = running.filter((other) => amountOf(other, scope) > 0);
    if (concurrency > 0 && own.length >= concurrency) return true;
    if (scope.id.name === "") return !!rate && exceedsSpacing(rate, scope.starts, nowMs, certainty);
    // Another task may have claimed the limit while it waits for a second one.
    if (certainty === "possible")
      return (
        nowMs <= this.#lastUseMs + MAX_NAMED_DELAY_MS ||
        running.some(({ definition }) => definition.uses !== undefined)
      );
    if (rate === undefined) return false;
    const inPeriod = scope.starts.filter(({ atMs }) => atMs > nowMs - rate.perMs);
    const used = inPeriod.reduce((sum, start) => sum + amountOf(start.task, scope), 0);
    return used > 0 && used + amountOf(task, scope) > rate.count;
  }
}
