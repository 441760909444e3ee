// `client` and the facts about its server. For a queue on the mesh, they describe the Redis of its `connection`
// option, which applications also use for health checks and keys of their own. It is connected on first use.
import type { IQueueBackend, QueueBase, RedisQueueBackend } from "bullmq";
import { createRedisBackend, emitError, isRedisBackend } from "../copies.js";
import { define } from "./prototypes.js";

const CONNECTED = new WeakMap<IQueueBackend, RedisQueueBackend>();

const KEY_NAMES = [
  ...[
    "",
    "meta",
    "id",
    "events",
    "marker",
    "limiter",
    "repeat",
    "pc",
    "de",
    "stalled",
    "stalled-check",
  ],
  ...[
    "wait",
    "paused",
    "prioritized",
    "delayed",
    "waiting-children",
    "active",
    "completed",
    "failed",
  ],
];

/** Fills `keys`, which only the Redis backend does. */
export function restoreKeys({ keys, qualifiedName }: IQueueBackend): void {
  for (const name of KEY_NAMES) keys[name] ??= `${qualifiedName}:${name}`;
}

function redisOf(object: QueueBase): RedisQueueBackend | undefined {
  const backend = object.getBackend();
  return isRedisBackend(backend) ? backend : CONNECTED.get(backend);
}

function connect(object: QueueBase): RedisQueueBackend {
  const backend = object.getBackend();
  const redis = createRedisBackend(object.name, object.opts);
  CONNECTED.set(backend, redis);
  redis.on("error", (error: Error) => emitError(backend, error));
  const close = (): void => void redis.close().catch(() => undefined);
  if (backend.closing === undefined) backend.once("close", close);
  else close();
  return redis;
}

export function restoreRedisClient(prototype: QueueBase): void {
  define(prototype, {
    get client() {
      return (redisOf(this) ?? connect(this)).client;
    },
    get redisVersion() {
      return redisOf(this)?.redisVersion;
    },
    get databaseType() {
      return redisOf(this)?.databaseType;
    },
  });
}
