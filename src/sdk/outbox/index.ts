// What the package exports as `taskmesh/outbox`.
export {
  createOutbox,
  fromDrizzle,
  type Outbox,
  type OutboxOptions,
  type Transaction,
} from "./outbox.js";
export type { Relay } from "./relay.js";
export { OUTBOX_SQL } from "./schema.js";
export { type RelayOptions, startRelay } from "./start-relay.js";
