// The responses of `GET /health` and `GET /overview`, which the gateway assembles itself.
import type { z } from "zod";
import type { MachinePart } from "../fitness.js";
import type { ClusterJson, DepartedWorkerJson } from "./cluster.js";
import type { overview } from "./overview-schema.js";

export type HealthStatus = "healthy" | "degraded" | "unhealthy";

export interface FaultTolerance {
  /** Whether the mesh would keep working if any one machine failed now. */
  readonly survivesMachineLoss: "yes" | "no" | "unknown";
  /** Empty for "yes". */
  readonly reasons: readonly string[];
}

export interface Readiness {
  /** Whether every machine is fully back. */
  readonly ready: boolean;
  /** Empty if it is ready. */
  readonly reasons: readonly string[];
}

/** A part of a machine that does not work. */
export interface MachineFinding {
  /** Null if it concerns the whole mesh. */
  readonly node: string | null;
  readonly part: MachinePart;
  /** For the part "link": the node at the other end. */
  readonly peer: string | null;
  readonly message: string;
}

export interface HealthReport extends Pick<ClusterJson, "leader" | "redis"> {
  readonly status: HealthStatus;
  readonly workers: { readonly total: number; readonly active: number } | null;
  readonly queues: ClusterJson["counts"];
  /** Empty if the mesh is healthy. */
  readonly reasons: readonly string[];
  /** Has no effect on `status`. */
  readonly faultTolerance: FaultTolerance;
  readonly readiness: Readiness;
  readonly findings: readonly MachineFinding[];
  /** Settings of the machines that should be changed. They have no effect on `status`. */
  readonly advice: readonly string[];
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

export interface Frame extends Omit<OverviewJson["frame"], "workers" | "findings"> {
  /** Absent in older recordings. */
  readonly findings?: readonly MachineFinding[];
  /** External workers, by ID. Absent in older recordings. */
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
