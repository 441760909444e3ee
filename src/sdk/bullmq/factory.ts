// Creates a backend for each BullMQ object. Those of one factory share a connection while any is open.
import type { BackendFactory } from "bullmq";
import { Adoption } from "./adoption.js";
import { TaskmeshBackend } from "./backend.js";
import { MeshQueue } from "./mesh-queue.js";
import { DEFAULT_PREFIX } from "./names.js";
import { FACTORY_OPTIONS, passToSandboxes } from "./sandbox.js";
import { type BackendOptions, checkOptions, Session } from "./session.js";

const QUEUES = new WeakMap<Session, Map<string, MeshQueue>>();

/** Returns the same object for a session and a name, because BullMQ's objects share its state. */
export function openQueue(session: Session, name: string, prefix = DEFAULT_PREFIX): MeshQueue {
  const key = `${prefix}:${name}`;
  const queues = QUEUES.get(session) ?? new Map<string, MeshQueue>();
  const queue =
    queues.get(key) ??
    new MeshQueue(
      session,
      name,
      prefix,
      openQueue.bind(undefined, session),
      (one) => new Adoption(one),
    );
  QUEUES.set(session, queues.set(key, queue));
  return queue;
}

/**
 * Returns a factory for BullMQ's `setDefaultBackendFactory`. The `connection` option of queues and workers
 * is then ignored.
 *
 * @throws RefusedError "invalid_field"
 */
export function taskmeshBackend(options: BackendOptions): BackendFactory {
  checkOptions(options);
  let session: Session | undefined;
  const factory: BackendFactory = (
    name,
    queueOptions,
    { blocking = false, withBlockingConnection = false } = {},
  ) => {
    if (session === undefined || session.isClosed) session = new Session(options);
    const role = withBlockingConnection ? "worker" : blocking ? "events" : "queue";
    if (role === "worker") passToSandboxes(queueOptions, factory);
    const { prefix } = queueOptions as { readonly prefix?: string };
    return new TaskmeshBackend(openQueue(session, name, prefix), queueOptions, role);
  };
  FACTORY_OPTIONS.set(factory, options);
  return factory;
}
