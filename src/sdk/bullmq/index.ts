/**
 * A backend that runs BullMQ 6 on a mesh.
 *
 * @module taskmesh/bullmq
 */
export { taskmeshBackend } from "./factory.js";
export { meshQueueName } from "./names.js";
export type { BackendOptions } from "./session.js";
