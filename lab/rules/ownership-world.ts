// Types and constants shared by the leader and workers of the ownership scenario.
import type { EventQueue } from "../../test/simulation/raft/event-queue.js";
import type { Prng } from "../../test/simulation/raft/prng.js";
import type { Recorder } from "../check/recorder.js";

export const LEADER = "leader";
export const LEASE_MS = 1_000;

export interface Attempt {
  readonly taskId: string;
  readonly fence: number;
}

/** A "result" completes the task, and a "release" returns it to the queue. */
export type Outcome = { readonly kind: "result" | "release" } & Attempt;

export type Packet =
  | { readonly kind: "keepalive"; readonly sequence: number }
  | { readonly kind: "grant"; readonly sequence: number; readonly leaseMs: number }
  | ({ readonly kind: "assign" } & Attempt)
  | Outcome;

export interface World {
  readonly events: EventQueue;
  readonly prng: Prng;
  readonly recorder: Recorder;
  readonly send: (from: string, to: string, packet: Packet) => void;
}

export function describePacket(packet: Packet): string {
  if (packet.kind === "keepalive") return `keepalive #${packet.sequence}`;
  if (packet.kind === "grant") return `grant #${packet.sequence} for ${packet.leaseMs} ms`;
  return `${packet.kind} ${packet.taskId} fence=${packet.fence}`;
}
