// Decides which log entries can defer their follow-up work. Once a plain submission or a step is committed, its
// caller has its response and only the assignee must be notified. The write to Redis and the commit notices to
// other nodes can then share a call with the next entry. Reads wait for them as usual.
import type { Command, CommandBatch } from "../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { dependsOnOthers } from "./definition-rules.js";

/** The maximum delay of deferred work. A read on a follower has to wait for it. */
export const DEFER_MS = 5;
/** The callers of transactions read through the leader, which ends the delay. Only their events wait. */
const TRANSACTION_DEFER_MS = 20;
/** Their events come from Redis, so a follower can learn of their commit from the next heartbeat. */
const TRANSACTION_NOTICE_MS = 100;

export function deferralMsOf(commands: readonly Command[]): number {
  return isListed(commands) ? TRANSACTION_DEFER_MS : DEFER_MS;
}

/** How long the commit notices of an entry may wait, if `mayAnnounceLate`. */
export function noticeDelayMsOf(commands: readonly Command[]): number {
  return isListed(commands) ? TRANSACTION_NOTICE_MS : DEFER_MS;
}

function isListed(commands: readonly Command[]): boolean {
  return commands.every(({ kind }) => kind?.$case === "transact" || kind?.$case === "assign");
}

/** Fires once, at the earliest time that was requested. */
export class DeferralTimer {
  readonly #byDelay = new Map<number, NodeJS.Timeout>();

  constructor(readonly onDue: () => void) {}

  fireWithin(delayMs: number): void {
    if (this.#byDelay.has(delayMs)) return;
    const fire = (): void => {
      this.stop();
      this.onDue();
    };
    this.#byDelay.set(delayMs, setTimeout(fire, delayMs));
  }

  stop(): void {
    for (const timer of this.#byDelay.values()) clearTimeout(timer);
    this.#byDelay.clear();
  }
}

/** Results alone do not qualify, because a client may be waiting for one. */
export function isDeferrable({ commands }: CommandBatch): boolean {
  const has = (name: string): boolean => commands.some(({ kind }) => kind?.$case === name);
  // The next job's end follows soon, or else the jobs are too long for the delay to matter.
  const startsNextJob = has("transact") && has("assign");
  return (commands.some(isWrite) || startsNextJob) && commands.every(needsNoFollowUp);
}

/** Other nodes can learn of any transaction late, even if Redis must apply it immediately. */
export function mayAnnounceLate(batch: CommandBatch): boolean {
  return isDeferrable(batch) || batch.commands.every(({ kind }) => kind?.$case === "transact");
}

function isWrite({ kind }: Command): boolean {
  if (kind?.$case === "transact")
    return kind.value.transactions.some(({ predictedNumber }) => predictedNumber !== undefined);
  return kind?.$case === "submit" || kind?.$case === "recordSteps";
}

function needsNoFollowUp({ kind }: Command): boolean {
  switch (kind?.$case) {
    case "submit":
      return kind.value.tasks.every(isPlain);
    // A caller that needs Redis's verdict ends the delay.
    case "transact":
    case "recordSteps":
    case "assign":
    case "finish":
      return true;
    default:
      return false;
  }
}

/** For other tasks, Redis decides whether they are created or when they may start. */
function isPlain(task: TaskDefinition): boolean {
  return !dependsOnOthers(task) && task.concurrencyKey === undefined && task.parent === "";
}
