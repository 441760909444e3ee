// The components that all services of a running node share.
import type { Config } from "../../platform/config/schema.js";
import type { RegistryWriter } from "../../platform/discovery/registry-writer.js";
import type { Registry } from "../../platform/discovery/registry.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { LogClock } from "../../queue/log-time/log-clock.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import type { RaftStorage, RaftNode } from "../../raft/index.js";
import type { LocalLinks } from "../../rpc/links/local-links.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import type { NodeRedis } from "./node-redis.js";
import type { LeaderSessions } from "./leader-sessions.js";
import type { LeadershipTracker } from "./leadership-tracker.js";
import type { StartIndex } from "./start-index.js";
import type { ClockExchange } from "../transport/clock-exchange.js";
import type { PeerLinks } from "../transport/peer-links.js";

export interface NodeContext {
  readonly config: Config;
  readonly id: string;
  readonly meshId: string;
  readonly storage: RaftStorage;
  readonly redis: NodeRedis;
  readonly registry: Registry;
  readonly writer: RegistryWriter;
  readonly keyring: Keyring;
  readonly logger: Logger;
  readonly raft: RaftNode;
  readonly machine: QueueMachine;
  readonly startIndex: StartIndex;
  readonly links: PeerLinks;
  /** Set if link fault injection is enabled. */
  readonly localLinks: LocalLinks | undefined;
  readonly sessions: LeaderSessions;
  readonly leadership: LeadershipTracker;
  readonly logTime: { readonly clock: LogClock; readonly exchange: ClockExchange };
  /** Log time, in milliseconds since the epoch. */
  readonly now: () => number;
  /** The active mesh version. */
  readonly version: () => number;
  /** The term of a log entry. Undefined if it is compacted or does not exist yet. */
  readonly termAt: (index: number) => number | undefined;
  /** A node's announced address, or else the one in the membership. */
  readonly addressOf: (id: string) => string | undefined;
}
