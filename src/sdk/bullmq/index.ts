/**
 * A backend that runs BullMQ 6 on a mesh.
 *
 * @module bullmq
 */
export { taskmeshBackend } from "./factory.js";
export { meshQueueName } from "./names.js";
export type { BackendOptions } from "./session.js";
