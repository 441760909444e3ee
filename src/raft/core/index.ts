// The public API of the Raft core.
export * from "./errors.js";
export type * from "./raft-event.js";
export { decodeMembership, emptyMembership, encodeMembership, memberOf } from "./membership.js";
export { validateMessage } from "./message-validation.js";
export type * from "./message.js";
export type { LogReader, RaftCoreOptions } from "./options.js";
export { MAX_LEADERSHIP_PRIORITY } from "./options.js";
export { RaftCore } from "./raft.js";
export type * from "./ready.js";
export type * from "./results.js";
export * from "./types.js";
