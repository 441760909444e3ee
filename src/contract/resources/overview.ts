// The responses of `GET /health` and `GET /overview`, which the gateway assembles itself.
import type { z } from "zod";
import type { ClusterJson, DepartedWorkerJson } from "./cluster.js";
import type { overview } from "./overview-schema.js";

export type HealthStatus = "healthy" | "degraded" | "unhealthy";

export interface FaultTolerance {
  /** Whether the mesh would keep working if any one machine failed now. */
  readonly survivesMachineLoss: "yes" | "no" | "unknown";
  /** Empty for "yes". */
  readonly reasons: readonly string[];
}

export interface HealthReport extends Pick<ClusterJson, "leader" | "redis"> {
  readonly status: HealthStatus;
  readonly workers: { readonly total: number; readonly active: number } | null;
  readonly queues: ClusterJson["counts"];
  /** Empty if the mesh is healthy. */
  readonly reasons: readonly string[];
  /** Has no effect on `status`. Older gateways omit it. */
  readonly faultTolerance?: FaultTolerance;
}

/** Each follows the worker's name in a sentence. */
export const DEPARTURE_TEXTS: Readonly<Record<DepartedWorkerJson["departure"], string>> = {
  stopped: "shut down",
  disconnected: "crashed or lost its connection",
  unresponsive: "stopped responding",
  missing: "did not reconnect after a leader change",
};

type Immutable<T> = T extends object ? { readonly [Key in keyof T]: Immutable<T[Key]> } : T;
type OverviewJson = Immutable<z.infer<typeof overview>>;

export interface Frame extends Omit<OverviewJson["frame"], "workers"> {
  /** External workers, by ID. Older gateways omit them. */
  readonly workers?: readonly FrameWorker[];
}

/** A frame before it is assigned an ID. */
export type FrameContent = Omit<Frame, "id">;
/** An external worker, as the leader last described it. */
export type FrameWorker = OverviewJson["frame"]["workers"][number];
export type FrameNode = Frame["nodes"][number];
export type FrameRole = FrameNode["role"];
export type NodeState = FrameNode["state"];
export type FrameLink = Frame["links"][number];
export type Rates = Frame["rates"];

export type OverviewEvent = OverviewJson["happenings"][number];
export type EventDescription = Omit<OverviewEvent, "id" | "atMs" | "nodeId" | "term">;
/** An event before it is assigned an ID. */
export type EventContent = Omit<OverviewEvent, "id">;
