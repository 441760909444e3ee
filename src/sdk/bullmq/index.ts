/**
 * A backend that runs BullMQ 6 on a mesh.
 *
 * @module bullmq
 */
export { type BackendOptions, taskmeshBackend } from "./factory.js";
export { meshQueueName } from "./names.js";
