// The responses of `GET /health` and `GET /overview`, which the gateway assembles itself.
import type { ClusterJson, DepartedWorkerJson, WorkerJson } from "./cluster.js";
import type { QueueJson } from "./queue.js";

export type HealthStatus = "healthy" | "degraded" | "unhealthy";

export interface HealthReport extends Pick<ClusterJson, "leader" | "redis"> {
  readonly status: HealthStatus;
  readonly workers: { readonly total: number; readonly active: number } | null;
  readonly queues: ClusterJson["counts"];
  /** Empty if the mesh is healthy. */
  readonly reasons: readonly string[];
}

export type FrameRole =
  "leader" | "follower" | "candidate" | "pre-candidate" | "learner" | "unknown";

export type NodeState =
  | "active"
  | "draining"
  | "drained"
  /** The leader has lost contact with it. */
  | "lost"
  /** This gateway has lost contact with it. */
  | "silent"
  /** Its process was suspended by fault injection. */
  | "frozen"
  /** Its process is not running. */
  | "stopped";

export interface FrameNode {
  readonly id: string;
  readonly address: string;
  readonly role: FrameRole;
  readonly state: NodeState;
  /** Time since this gateway lost contact with it. Null while in contact. */
  readonly silentForMs: number | null;
  readonly term: number;
  readonly votedFor: string | null;
  readonly heardLeaderMsAgo: number | null;
  readonly leaseLeftMs: number | null;
  readonly log: {
    readonly first: number;
    readonly last: number;
    readonly durable: number;
    readonly commit: number;
    readonly applied: number;
    readonly snapshot: number;
  };
  readonly running: number;
  readonly concurrency: number;
  readonly completed: number;
  readonly failed: number;
  readonly clockAheadMs: number | null;
  readonly stalls: number;
  readonly pid: number | null;
  readonly labels: readonly string[];
}

/** An external worker, as the leader last described it. */
export type FrameWorker = Pick<
  WorkerJson,
  | "id"
  | "host"
  | "pid"
  | "state"
  | "paused"
  | "heldTypes"
  | "attachedBy"
  | "running"
  | "concurrency"
  | "completed"
  | "failed"
>;

/** Each follows the worker's name in a sentence. */
export const DEPARTURE_TEXTS: Readonly<Record<DepartedWorkerJson["departure"], string>> = {
  stopped: "shut down",
  disconnected: "crashed or lost its connection",
  unresponsive: "stopped responding",
  missing: "did not reconnect after a leader change",
};

export interface FrameLink {
  readonly from: string;
  readonly to: string;
  readonly rttMs: number | null;
  readonly state: "up" | "down" | "unknown";
  readonly impaired: {
    readonly cut: boolean;
    readonly delayMs: number;
    readonly jitterMs: number;
    readonly loss: number;
    readonly healsInMs: number | null;
  } | null;
}

export interface Frame {
  readonly id: string;
  /** Milliseconds since the epoch, by this gateway's clock. */
  readonly atMs: number;
  readonly mesh: string;
  readonly health: {
    readonly status: HealthStatus;
    readonly reasons: readonly { readonly code: string; readonly message: string }[];
  };
  readonly term: number;
  readonly leaderId: string | null;
  readonly nodes: readonly FrameNode[];
  /** External workers, by ID. Older gateways omit them. */
  readonly workers?: readonly FrameWorker[];
  readonly links: readonly FrameLink[];
  readonly redis: {
    readonly connected: boolean;
    readonly appliedIndex: number | null;
    readonly error: string | null;
  };
  readonly rates: Rates;
  /** Task counts by state. Null until they have been read from Redis. */
  readonly counts: QueueJson["counts"];
  readonly chaos: { readonly enabled: boolean; readonly processes: boolean };
  readonly readOnly: boolean;
}

/** A frame before it is assigned an ID. */
export type FrameContent = Omit<Frame, "id">;

export interface Rates {
  readonly submittedPerSecond: number;
  readonly startedPerSecond: number;
  readonly completedPerSecond: number;
  readonly failedPerSecond: number;
  readonly entriesPerSecond: number;
}

export type EventKind =
  | "pre-vote"
  | "campaign"
  | "vote"
  | "leader"
  | "step-down"
  | "lease-lost"
  | "lease-gained"
  | "member-added"
  | "member-removed"
  | "promoted"
  | "drain"
  | "transfer"
  | "link"
  | "process"
  | "redis"
  | "snapshot"
  | "health";

/** The description of an event. */
export interface EventDescription {
  readonly kind: EventKind;
  /** One plain sentence. */
  readonly text: string;
  /** The page in docs/concepts that explains it. */
  readonly concept: string | null;
  /** The relevant section of Ongaro's dissertation. */
  readonly section: string | null;
  /** The structured data behind the text, for rendering. */
  readonly facts: Readonly<Record<string, unknown>>;
}

export interface OverviewEvent extends EventDescription {
  readonly id: string;
  /** When it happened, by this gateway's clock. */
  readonly atMs: number;
  readonly nodeId: string | null;
  readonly term: number | null;
}

/** An event before it is assigned an ID. */
export type EventContent = Omit<OverviewEvent, "id">;
