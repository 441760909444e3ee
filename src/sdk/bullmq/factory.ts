// Creates a backend for each BullMQ object. Those of one factory share a connection while any is open.
import type { BackendFactory } from "bullmq";
import { TaskmeshBackend } from "./backend.js";
import { MeshQueue } from "./mesh-queue.js";
import { type BackendOptions, checkOptions, Session } from "./session.js";

/**
 * Returns a factory for BullMQ's `setDefaultBackendFactory`. The `connection` option of queues and workers
 * is then ignored.
 *
 * @throws RefusedError "invalid_field"
 */
export function taskmeshBackend(options: BackendOptions): BackendFactory {
  checkOptions(options);
  let session: Session | undefined;
  return (name, queueOptions, { blocking = false, withBlockingConnection = false } = {}) => {
    if (session === undefined || session.isClosed) session = new Session(options);
    const role = withBlockingConnection ? "worker" : blocking ? "events" : "queue";
    const { prefix } = queueOptions as { readonly prefix?: string };
    return new TaskmeshBackend(MeshQueue.of(session, name, prefix), queueOptions, role);
  };
}
