// The processor of generated programs. A job's data holds a plan with one action for each time that it starts.
import {
  DelayedError,
  RateLimitError,
  UnrecoverableError,
  WaitingChildrenError,
  WaitingError,
} from "bullmq";
import { HOUR_MS, type TestJob, type TestQueue } from "../application.js";

/** Each action with its weight. */
export const ACTIONS = [
  [3, "return"],
  [8, "throw"],
  [1, "throwUnrecoverable"],
  [2, "report"],
  [1, "delayItself"],
  [1, "requeueItself"],
  [0.3, "limitRate"],
  [1, "waitForChild"],
  [1, "addDuplicate"],
] as const;
export type Action = (typeof ACTIONS)[number][1];

/**
 * Returns in the next millisecond, without yielding. Redis orders finished and delayed jobs by the client's clock,
 * so two calls in the same millisecond would tie in some runs and not in others.
 */
export function nextMillisecond(): void {
  for (const now = Date.now(); Date.now() === now;);
}

/** The `custom` backoff: retries immediately, then after an hour, and then gives up. */
export function backoffStrategy(attemptsMade: number): number {
  return [0, HOUR_MS][attemptsMade - 1] ?? -1;
}

export async function followPlan(job: TestJob, queue: TestQueue): Promise<unknown> {
  const { plan = [], value } = job.data as { plan?: Action[]; value?: unknown };
  const { id = "", token = "", name, opts } = job;
  switch (plan[job.attemptsStarted - 1] ?? "return") {
    case "return":
      return value;
    case "throw":
      throw new Error(`${name} failed in attempt ${job.attemptsMade}`);
    case "throwUnrecoverable":
      throw new UnrecoverableError(`${name} gave up`);
    case "report":
      await Promise.all([job.log("one"), job.updateProgress(1), job.log("two")]);
      await job.updateData({ plan, value: "updated" });
      return job.getChildrenValues().then((values) => Object.keys(values).length);
    case "delayItself":
      await job.moveToDelayed(Date.now() + HOUR_MS, token);
      throw new DelayedError();
    case "requeueItself":
      await job.moveToWait(token);
      throw new WaitingError();
    case "limitRate":
      await queue.rateLimit(HOUR_MS);
      throw new RateLimitError();
    case "waitForChild":
      await queue.add(`${name}-child`, {}, { parent: { id, queue: job.queueQualifiedName } });
      if (await job.moveToWaitingChildren(token)) throw new WaitingChildrenError();
      return "did not wait";
    case "addDuplicate": {
      const { deduplication = { id: "d1" } } = opts;
      return (await queue.add(`${name}-again`, {}, { deduplication })).id;
    }
  }
}
