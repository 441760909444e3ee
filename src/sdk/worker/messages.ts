// Messages, settings and the lease shared by the application thread and the connection thread.
import type { AttemptCommand, AttemptEvent, Ping, Pong } from "../../worker/protocol/messages.js";
import { machineMs } from "../../worker/attempts/machine-clock.js";
import type { MeshAddress } from "../client/mesh-location.js";
import type { Credentials } from "../client/credentials.js";

// The threads exchange messages in batches. Messages about attempts are the same as between a node and its
// handler host.

export type ToApplication =
  | AttemptCommand
  | Ping
  | { readonly kind: "attached"; readonly workerId: string }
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

/** Initial settings of the connection thread. */
export interface ThreadSettings extends Capacity {
  readonly place: MeshAddress;
  readonly proofs: Credentials;
  readonly name: string;
  readonly types: readonly string[];
  readonly labels: readonly string[];
  readonly queues: readonly string[];
  /** With a fallback handler: the types that it leaves to other lanes. */
  readonly fallbackExcept?: readonly string[] | undefined;
  readonly leaseMs: number | undefined;
  readonly fastTakeover: boolean;
  readonly prefetch: boolean;
  /** Memory of a `LeaseCell`. */
  readonly lease: SharedArrayBuffer;
  /** Memory of a `SharedCell`. */
  readonly cell: SharedArrayBuffer;
}

// Holds the lease expiry in shared memory, so that every thread sees it immediately. A thread that was blocked
// or frozen may not yet have read the messages that revoked its tasks.

export class LeaseCell {
  readonly buffer: SharedArrayBuffer;
  readonly #expiresAtMs: BigInt64Array;

  constructor(buffer = new SharedArrayBuffer(BigInt64Array.BYTES_PER_ELEMENT)) {
    this.buffer = buffer;
    this.#expiresAtMs = new BigInt64Array(buffer);
  }

  get isHeld(): boolean {
    return machineMs() < Number(Atomics.load(this.#expiresAtMs, 0));
  }

  /** @param remainingMs remaining lease time, or 0 if the lease is lost */
  set(remainingMs: number): void {
    Atomics.store(this.#expiresAtMs, 0, BigInt(Math.floor(machineMs() + remainingMs)));
  }
}
