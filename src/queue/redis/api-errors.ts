// Turns the failures of Redis reads into the errors that callers see.
import { QueueError } from "../../contract/errors.js";
import { InvalidCursor, isRedisFailure, RedisBehind, RedisRefused } from "./errors.js";

const RETRY_AFTER_MS = 1_000;

/** Rethrows the failure of a read as an API error. */
export function throwApiError(error: unknown): never {
  if (!(error instanceof InvalidCursor)) throw asUnavailable(error);
  throw new QueueError("invalid_cursor", error.message, { field: "cursor" });
}

/** Converts a Redis failure into "redis_unavailable", and returns other errors unchanged. */
export function asUnavailable(error: unknown): unknown {
  if (!isRedisFailure(error)) return error;
  const message =
    error instanceof RedisBehind
      ? `Redis is unavailable or catching up: it has applied entry ${error.applied} of ${error.expected}`
      : error instanceof RedisRefused
        ? `${error.message}: reads fail until this is fixed`
        : "the read failed because Redis is unavailable";
  return new QueueError("redis_unavailable", message, {
    retryAfterMs: RETRY_AFTER_MS,
    cause: error,
  });
}

/** Resolves with undefined if Redis is unavailable or rejects the read. */
export function unlessUnavailable<T>(read: Promise<T>): Promise<T | undefined> {
  return read.catch((error: unknown) => {
    if (!isRedisFailure(error)) throw error;
    return undefined;
  });
}
