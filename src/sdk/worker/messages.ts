// What an application's own thread, where the handlers run, and the thread that speaks to the mesh say to
// each other, in batches. The words about attempts are those between a node and its handler host.
import type { MeshPlace } from "../client/mesh-place.js";
import type { Proofs } from "../client/secured.js";
import type { FromHost, ToHost } from "../../worker/protocol/messages.js";

export type ToApplication =
  | Extract<ToHost, { readonly kind: "assign" | "cancel" | "answer" | "ping" }>
  | { readonly kind: "attached"; readonly workerId: string }
  | { readonly kind: "said"; readonly line: SaidLine }
  /** The mesh takes no such worker. */
  | { readonly kind: "refused"; readonly message: string }
  /** Nothing runs any more, and the mesh knows it. */
  | { readonly kind: "stopped" };

export type FromApplication =
  | Extract<
      FromHost,
      { readonly kind: "progress" | "line" | "ask" | "report" | "started" | "pong" }
    >
  | { readonly kind: "stop"; readonly graceMs: number };

export interface SaidLine {
  readonly level: "debug" | "info" | "warn" | "error";
  readonly message: string;
  readonly fields: Readonly<Record<string, unknown>>;
}

/** What the thread is started with. */
export interface ThreadSetting {
  readonly place: MeshPlace;
  readonly proofs: Proofs;
  readonly name: string;
  readonly types: readonly string[];
  readonly labels: readonly string[];
  readonly queues: readonly string[];
  readonly slots: number;
  readonly leaseMs: number | undefined;
  readonly fastTakeover: boolean;
  /** Memory of a `LeaseCell`. */
  readonly lease: SharedArrayBuffer;
  /** Memory of a `SharedCell`. */
  readonly cell: SharedArrayBuffer;
}
