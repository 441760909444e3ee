// Explains which limits hold a pending task back: those of its queue, its key and the named ones that it uses.
import type { Task } from "../../gen/mesh/v1/task.js";
import type { Reason } from "../../gen/mesh/v1/task_why.js";
import type { QueueGates, Usage } from "../controls/queue-gates.js";
import { MAX_RATE_LIMITED_KEYS } from "../state/key-rates.js";
import { ALL_QUEUES } from "../state/limit-table.js";
import { reason, timeText } from "./reason.js";

export function queueReasons(gates: QueueGates, { queue, type }: Task, nowMs: number): Reason[] {
  const usage = gates.usageOf(queue, type);
  const cause = usage.pausedByCopy === true ? ", because this mesh was restored as a copy" : "";
  return usageReasons("queue", `its queue ${queue}`, usage, nowMs, { paused: `is paused${cause}` });
}

export function keyReasons(gates: QueueGates, queue: string, key: string, nowMs: number): Reason[] {
  const inQueue = gates.keyUsageOf(queue, key, nowMs);
  const overall = gates.keyUsageOf(ALL_QUEUES, key, nowMs);
  const tableFull = `is waiting for room: the mesh already tracks the rates of ${MAX_RATE_LIMITED_KEYS} keys`;
  return [
    ...usageReasons("key", `its key ${key}`, inQueue, nowMs, {
      paused: `is paused in queue ${queue}`,
      ...(inQueue.isRateTableFull === true && { rate: tableFull }),
    }),
    ...usageReasons("key", `across all queues, its key ${key}`, overall, nowMs),
  ];
}

export function namedLimitReasons(gates: QueueGates, { uses }: Task, nowMs: number): Reason[] {
  return (uses?.items ?? []).flatMap(({ name, amount }) => {
    const subject = `its limit ${name}`;
    const atMs = gates.limitBlockedUntilMs(name);
    if (atMs > nowMs)
      return reason("limit_blocked", `${subject} is blocked until ${timeText(atMs)}`, { atMs });
    const usage = gates.limitUsageOf(name);
    const fitsAtMs = gates.limitFitsAtMs(name, amount);
    // Infinity means that it lacks a slot, which the usage shows.
    const nextStartMs = Math.max(usage.nextStartMs, fitsAtMs < Infinity ? fitsAtMs : 0);
    return usageReasons("limit", subject, { ...usage, nextStartMs }, nowMs, {
      concurrency: `allows ${usage.concurrency} at a time, with ${usage.running} running`,
      rate: `has reached its rate: a task that uses ${amount} may start at ${timeText(nextStartMs)}`,
    });
  });
}

/** @param texts replace the usual ends of the messages */
function usageReasons(
  scope: "queue" | "key" | "limit",
  subject: string,
  { paused, running, concurrency, nextStartMs: atMs }: Usage,
  nowMs: number,
  texts: Partial<Record<"paused" | "concurrency" | "rate", string>> = {},
): Reason[] {
  const reasons: Reason[] = [];
  const add = (kind: keyof typeof texts, text: string, details?: Partial<Reason>): void => {
    reasons.push(reason(`${scope}_${kind}`, `${subject} ${texts[kind] ?? text}`, details));
  };
  if (paused) add("paused", "is paused");
  if (concurrency > 0 && running >= concurrency) {
    const text = `has a concurrency limit of ${concurrency}, with ${running} running`;
    add("concurrency", text, { count: running, limit: concurrency });
  }
  if (atMs > nowMs)
    add("rate", `has reached its rate limit: the next task may start at ${timeText(atMs)}`, {
      atMs,
    });
  return reasons;
}
