// Validates the settings that queues, keys and named limits have in common. Each throws QueueError "invalid_field".
import { requireThat } from "../../contract/errors.js";
import { QUEUE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { defaultBurst } from "../../contract/resources/queue.js";
import type { RateLimit } from "../../gen/mesh/v1/queue.js";

export function checkConcurrency(concurrency: number, field: string): void {
  requireThat(concurrency <= MAX.concurrency, field, `must be at most ${MAX.concurrency}`);
}

export function checkWeight(weight: number): void {
  requireThat(weight <= MAX.weight, "weight", `must be 1 to ${MAX.weight}`);
}

/** Applies the default burst. */
export function resolvedRate(
  { count, perMs, burst, fixedWindow }: RateLimit,
  field: string,
  maxCount: number = MAX.rateCount,
): RateLimit {
  requireThat(count >= 1 && count <= maxCount, `${field}.count`, `must be 1 to ${maxCount}`);
  const isPeriodValid = perMs >= 1 && perMs <= MAX.ratePerMs;
  requireThat(isPeriodValid, `${field}.perMs`, `must be 1 to ${MAX.ratePerMs}`);
  requireThat(burst <= maxCount, `${field}.burst`, `must be 1 to ${maxCount}`);
  if (fixedWindow === true) return { count, perMs, burst: count, fixedWindow };
  return { count, perMs, burst: burst === 0 ? defaultBurst({ count, perMs }) : burst };
}

/** Only the rate of a whole queue can have a fixed window. */
export function resolvedSpacedRate(rate: RateLimit, field: string, maxCount?: number): RateLimit {
  const rule = "must be absent: set a burst instead";
  requireThat(rate.fixedWindow !== true, `${field}.fixedWindow`, rule);
  return resolvedRate(rate, field, maxCount);
}
