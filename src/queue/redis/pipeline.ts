// Sends several commands in one round trip, and throws if any of them fails.
import type { ChainableCommander, Redis } from "ioredis";
import { toRedisError } from "./errors.js";

/**
 * Returns the replies to the commands that `fill` adds, in order.
 * @throws RedisUnavailable or RedisRefused if a command failed
 */
export async function runPipeline(
  redis: Redis,
  fill: (pipeline: ChainableCommander) => void,
): Promise<readonly unknown[]> {
  const pipeline = redis.pipeline();
  fill(pipeline);
  if (pipeline.length === 0) return [];
  let results: Awaited<ReturnType<ChainableCommander["exec"]>>;
  try {
    results = await pipeline.exec();
  } catch (error) {
    throw toRedisError(error);
  }
  return (results ?? []).map(([error, reply]) => {
    if (error !== null) throw toRedisError(error);
    return reply;
  });
}
