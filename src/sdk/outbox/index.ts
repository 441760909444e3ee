// The `taskmesh/outbox` entry point.
export {
  createOutbox,
  fromDrizzle,
  type Outbox,
  type OutboxOptions,
  type Transaction,
} from "./outbox.js";
export { OUTBOX_SQL } from "./schema.js";
export { type Relay, type RelayOptions, startRelay } from "./start-relay.js";
