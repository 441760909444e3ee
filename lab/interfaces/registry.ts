// The interface of the service discovery project.
import type { Host } from "./host.js";

/** Runs on each node, and keeps it registered. The registry's ID is "registry". */
export interface Member {
  readonly host: MemberHost;
  start(): void;
  onTimer(name: string): void;
  onMessage(from: string, message: Message): void;
}

/** Tracks the running members. It has no disk, so it restarts empty. */
export interface Registry {
  readonly host: Host;
  start(): void;
  onTimer(name: string): void;
  onMessage(from: string, message: Message): void;
  /** The address of each running member, by ID, such as `{ n1: "10.0.0.1:7000" }`. */
  lookup(): Record<string, string>;
}

/** A suggestion. The messages are yours to design. */
export interface Message {
  readonly type: "heartbeat";
  readonly address: string;
}

export interface MemberHost extends Host {
  /** Changes when the member restarts. */
  readonly address: string;
}
