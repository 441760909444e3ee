// Creates a backend for each BullMQ object. Those of one factory share a connection while any is open.
import type { BackendFactory } from "bullmq";
import { type Rule, validateOptions } from "../../rpc/calls/option-rules.js";
import { TaskmeshBackend } from "./backend.js";
import { createRedisBackend } from "./copies.js";
import { MeshQueue } from "./mesh-queue.js";
import { DEFAULT_PREFIX } from "./names.js";
import { resolveNamespace } from "./namespace.js";
import { withRedisQueues } from "./redis-queues.js";
import { FACTORY_OPTIONS, passToSandboxes } from "./sandbox.js";
import { checkOptions, Session, type SessionOptions } from "./session.js";
import { restoredVersion, restoreVersion5 } from "./version5/layer.js";
import { recordWorker } from "./worker-loop.js";

/** The references are weak, because an application may open a queue for every tenant or import. */
const QUEUES = new WeakMap<Session, Map<string, WeakRef<MeshQueue>>>();
const COLLECTED = new FinalizationRegistry<{
  readonly queues: Map<string, WeakRef<MeshQueue>>;
  readonly key: string;
}>(({ queues, key }) => {
  if (queues.get(key)?.deref() === undefined) queues.delete(key);
});

/** Returns the same object for a session and a name, because BullMQ's objects share its state. */
export function openQueue(
  session: Session,
  name: string,
  prefix = DEFAULT_PREFIX,
  namespace = "",
): MeshQueue {
  const key = `${namespace}:${prefix}:${name}`;
  const queues = QUEUES.get(session) ?? new Map<string, WeakRef<MeshQueue>>();
  const known = queues.get(key)?.deref();
  if (known !== undefined) return known;
  const sibling = (otherName: string, otherPrefix?: string): MeshQueue =>
    openQueue(session, otherName, otherPrefix, namespace);
  const queue = new MeshQueue(session, name, prefix, sibling, namespace);
  QUEUES.set(session, queues.set(key, new WeakRef(queue)));
  COLLECTED.register(queue, { queues, key });
  return queue;
}

/** Connection options, as for a client, and those for an application that moves to the mesh. */
export type BackendOptions = SessionOptions & {
  /**
   * Separates the application's queues from those of others on the mesh, as `db` does on Redis. `_default` selects the
   * queues that have no namespace. Default: the variable TASKMESH_BULLMQ_NAMESPACE, or else none, which an empty string
   * also selects. Without one, a queue rejects every `connection` that names another Redis than its first writer did.
   */
  readonly namespace?: string | undefined;
  /** `5` restores what BullMQ 6 removed from BullMQ 5, for every queue in the process. */
  readonly compat?: 5 | undefined;
  /** The names of the queues that stay on the Redis of their `connection` option. */
  readonly redisQueues?: readonly string[] | undefined;
};

const RULES = {
  compat: [(value) => value === 5, "must be 5, or be left out"],
  redisQueues: [
    (value) => Array.isArray(value) && value.every((name) => typeof name === "string" && name),
    "must be an array of queue names",
  ],
} satisfies Record<string, Rule>;

/**
 * Returns a factory for BullMQ's `setDefaultBackendFactory`. The `connection` option of queues and workers
 * then only tells applications apart.
 *
 * @throws RefusedError "invalid_field"
 */
export function taskmeshBackend(options: BackendOptions = {}): BackendFactory {
  return createFactories(options)(createRedisBackend);
}

/** Returns a function that creates the factory for one copy of BullMQ, given the Redis backend of that copy. */
export function createFactories(
  given: BackendOptions,
): (onRedis: BackendFactory) => BackendFactory {
  // A sandbox inherits the options, and may have another environment.
  const options = { ...given, namespace: resolveNamespace(given.namespace) };
  const { compat, redisQueues, namespace, ...sessionOptions } = options;
  checkOptions(sessionOptions);
  validateOptions(RULES, { compat, redisQueues });
  if (compat !== undefined) restoreVersion5();
  let session: Session | undefined;
  const onMesh: BackendFactory = (name, queueOptions, flags = {}) => {
    if (session === undefined || session.isClosed) session = new Session(sessionOptions);
    const { blocking = false, withBlockingConnection = false } = flags;
    const role = withBlockingConnection ? "worker" : blocking ? "events" : "queue";
    const { prefix } = queueOptions as { readonly prefix?: string };
    return new TaskmeshBackend(openQueue(session, name, prefix, namespace), queueOptions, role);
  };
  return (onRedis) => {
    const create = withRedisQueues(redisQueues ?? [], onMesh, onRedis);
    const factory: BackendFactory = function (this: unknown, name, queueOptions, flags) {
      if (flags?.withBlockingConnection === true) {
        recordWorker(queueOptions, this);
        // The application may have imported the layer instead of passing the option.
        const inherited: BackendOptions = { ...options, compat: restoredVersion() };
        FACTORY_OPTIONS.set(factory, inherited);
        passToSandboxes(queueOptions, factory);
      }
      return create(name, queueOptions, flags);
    };
    FACTORY_OPTIONS.set(factory, options);
    return factory;
  };
}
