// What the application's thread and the connection thread share: messages, settings and the lease.
import type { AttemptCommand, AttemptEvent, Ping, Pong } from "../../worker/protocol/messages.js";
import { machineMs } from "../../worker/attempts/machine-clock.js";
import type { MeshPlace } from "../client/mesh-place.js";
import type { Proofs } from "../client/secured.js";

// What an application's own thread, where the handlers run, and the thread that speaks to the mesh say to
// each other, in batches. The words about attempts are those between a node and its handler host.

export type ToApplication =
  | AttemptCommand
  | Ping
  | { readonly kind: "attached"; readonly workerId: string }
  | { readonly kind: "said"; readonly line: SaidLine }
  /** The mesh takes no such worker. */
  | { readonly kind: "refused"; readonly message: string }
  /** Nothing runs any more, and the mesh knows it. */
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
}

export interface SaidLine {
  readonly level: "debug" | "info" | "warn" | "error";
  readonly message: string;
  readonly fields: Readonly<Record<string, unknown>>;
}

/** What the thread is started with. */
export interface ThreadSetting extends Capacity {
  readonly place: MeshPlace;
  readonly proofs: Proofs;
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

// Until when the worker's tasks are its own, where every thread of the process reads it at once: a thread that
// was blocked, or frozen with the process, has yet to read the messages that took them away.

export class LeaseCell {
  readonly buffer: SharedArrayBuffer;
  readonly #untilMs: BigInt64Array;

  constructor(buffer = new SharedArrayBuffer(BigInt64Array.BYTES_PER_ELEMENT)) {
    this.buffer = buffer;
    this.#untilMs = new BigInt64Array(buffer);
  }

  get isHeld(): boolean {
    return machineMs() < Number(Atomics.load(this.#untilMs, 0));
  }

  /** @param leftMs how long the lease is still held; 0: no more */
  set(leftMs: number): void {
    Atomics.store(this.#untilMs, 0, BigInt(Math.floor(machineMs() + leftMs)));
  }
}
