// The interface of the health checks project.
import type { Host } from "./host.js";

/** Runs on each node, and determines which of the other nodes have failed. */
export interface Detector {
  readonly host: DetectorHost;
  start(): void;
  onTimer(name: string): void;
  onMessage(from: string, message: Message): void;
  /** The IDs of the peers that this node considers failed now. */
  suspects(): string[];
}

/** A suggestion. The messages are yours to design. */
export interface Message {
  readonly type: "alive";
  readonly node: string;
}

export interface DetectorHost extends Host {
  /** The IDs of the other nodes. */
  readonly peers: readonly string[];
}
