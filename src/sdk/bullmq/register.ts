// `node --import taskmesh/bullmq/register` makes the mesh that the environment names BullMQ's default backend.
import type { BackendFactory, IQueueBackend, RedisQueueBackend } from "bullmq";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { locationVariable } from "../client/environment.js";
import { type BullmqObject, installedBullmq, interceptField, isRedisBackend } from "./copies.js";
import { type BackendOptions, createFactories } from "./factory.js";
import { rejectOldCopies } from "./old-copies.js";
import { inheritedOptions } from "./sandbox.js";

/** An empty variable counts as not set. */
function variable(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}

function readCompat(): 5 | undefined {
  const text = variable("TASKMESH_BULLMQ_COMPAT");
  if (text === undefined) return undefined;
  if (text === "5") return 5;
  throw invalidField("TASKMESH_BULLMQ_COMPAT", "must be 5, or not be set");
}

function readRedisQueues(): string[] | undefined {
  const text = variable("TASKMESH_BULLMQ_REDIS_QUEUES");
  if (text?.includes(":") === true) {
    const rule = 'must be queue names without their prefix, such as "video,reports"';
    throw invalidField("TASKMESH_BULLMQ_REDIS_QUEUES", rule);
  }
  return text?.split(",").flatMap((name) => name.trim() || []);
}

function readOptions(): BackendOptions {
  // A sandbox inherits the flag, even if it has an environment of its own.
  const inherited: BackendOptions | undefined = inheritedOptions();
  const connection = locationVariable() === undefined ? inherited : undefined;
  return {
    ...connection,
    namespace: inherited?.namespace,
    compat: readCompat() ?? inherited?.compat,
    redisQueues: readRedisQueues() ?? inherited?.redisQueues,
  };
}

let factories: ReturnType<typeof createFactories> | undefined;
/** A framework's build step loads the application without its environment, so that is read on first use. */
function factoryFor(onRedis: BackendFactory): BackendFactory {
  return (factories ??= createFactories(readOptions()))(onRedis);
}

/** No import reaches the default of another copy, so its objects have already created a Redis backend. */
function switchBackend(object: BullmqObject, redis: RedisQueueBackend): IQueueBackend {
  let unused = redis as RedisQueueBackend | undefined;
  const keepRedis = (): IQueueBackend => {
    unused = undefined;
    return redis;
  };
  try {
    return factoryFor(keepRedis).call(object, object.name ?? "", object.opts, {
      blocking: object.hasBlockingConnection === true,
      withBlockingConnection: "getNextJob" in object,
    });
  } finally {
    unused?.on("error", () => undefined);
    unused?.close(true).catch(() => undefined);
  }
}

const installed = installedBullmq();
installed?.setDefaultBackendFactory(function (this: unknown, ...args) {
  return factoryFor(installed.createRedisBackend).apply(this, args);
});

/** An object shares its backend with its job scheduler. */
const switched = new WeakSet<IQueueBackend>();
interceptField("backend", "switch", (object, backend) => {
  if (!isRedisBackend(backend) || switched.has(backend)) return backend;
  // The installed copy creates a Redis backend only if the application asks for one.
  if (installed !== undefined && (backend as object) instanceof installed.RedisQueueBackend)
    return backend;
  switched.add(backend);
  return switchBackend(object, backend);
});
rejectOldCopies(() => readRedisQueues() ?? []);
