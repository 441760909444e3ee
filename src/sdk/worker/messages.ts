// Messages and settings shared by the application thread and the connection thread.
import type { MessagePort } from "node:worker_threads";
import type { BatchType } from "../../gen/mesh/v1/batch.js";
import type { TypeDefaults } from "../../gen/mesh/v1/task.js";
import type { AttemptCommand, AttemptEvent, Ping, Pong } from "../../worker/protocol/messages.js";
import type { MeshLocation } from "../client/mesh-location.js";
import type { Credentials } from "../client/credentials.js";

// The threads exchange messages in batches. Messages about attempts are the same as between a node and its
// handler host.

export type ToApplication =
  | AttemptCommand
  | Ping
  | { readonly kind: "attached"; readonly workerId: string; readonly nodes: readonly string[] }
  | { readonly kind: "said"; readonly line: LogLine }
  /** The mesh rejected the worker. */
  | { readonly kind: "refused"; readonly message: string }
  /** No attempts are running, and the mesh has acknowledged that. */
  | { readonly kind: "stopped" };

export type FromApplication =
  | AttemptEvent
  | Pong
  | { readonly kind: "capacity"; readonly capacity: Capacity }
  | { readonly kind: "stop"; readonly graceMs: number };

/** The settings that can change while the worker runs. */
export interface Capacity {
  readonly slots: number;
  readonly isPaused: boolean;
  /** If it is paused for a rate limit: how long that lasts. */
  readonly throttledMs?: number | undefined;
}

export interface LogLine {
  readonly level: "debug" | "info" | "warn" | "error";
  readonly message: string;
  readonly fields: Readonly<Record<string, unknown>>;
}

/** A set of types and queues that share slots. */
export interface Lane {
  readonly types: readonly string[];
  /** Empty means all. */
  readonly queues: readonly string[];
  readonly slots: number;
  /** Set if the lane has the fallback handler. It lists the types of the other lanes. */
  readonly fallbackExcept?: readonly string[] | undefined;
  /** Undefined if none of its types runs in batches. */
  readonly batchTypes?: readonly BatchType[] | undefined;
}

/** The settings that all lanes of a worker share. */
export interface WorkerSettings {
  readonly place: MeshLocation;
  readonly proofs: Credentials;
  readonly name: string;
  readonly labels: readonly string[];
  readonly leaseMs: number | undefined;
  readonly fastTakeover: boolean;
  readonly prefetch: boolean;
  /** For each type that has both a handler and a definition. */
  readonly defaults?: readonly TypeDefaults[] | undefined;
}

/** Initial settings of a lane in the connection thread. */
export interface ThreadSettings extends WorkerSettings, Lane, Capacity {
  /** See `knownMembers`. */
  readonly members?: readonly string[];
  /** Whether the application's OpenTelemetry creates the spans of attempts and steps. Default: false. */
  readonly hasOwnSpans?: boolean;
  /** Memory of a `SharedCell`. */
  readonly cell: SharedArrayBuffer;
}

export interface ThreadLane {
  readonly setting: ThreadSettings;
  /** The connection thread's end of the lane's messages. */
  readonly port: MessagePort;
}

export interface ThreadData {
  /** They have the same `WorkerSettings`. */
  readonly lanes: readonly ThreadLane[];
  /** Undefined if the threads share a clock. */
  readonly clockPort: MessagePort | undefined;
}
