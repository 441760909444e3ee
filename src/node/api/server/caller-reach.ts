// Which queues the caller of a call reaches, in its metadata: the gate of a node writes it there, and who answers
// goes by it.
import type { Metadata } from "@grpc/grpc-js";
import type { Reach } from "../../../security/access/grants.js";

/** Set by the gate and never taken from outside. */
const QUEUES_KEY = "taskmesh-queues";
const PAYLOADS_KEY = "taskmesh-payloads";

/** What the caller of a call is held to. */
export interface CallerReach {
  readonly queues: Reach;
  /** Queues of whose tasks he sees the data and the results. */
  readonly payloads: Reach;
}

/** To be called for every call that is let in. */
export function markReach(metadata: Metadata, { queues, payloads }: CallerReach): void {
  for (const [key, reach] of [
    [QUEUES_KEY, queues],
    [PAYLOADS_KEY, payloads],
  ] as const) {
    metadata.remove(key);
    if (reach !== "all") metadata.set(key, [...reach].join(","));
  }
}

/** Undefined where the caller reaches all. */
export function reachIn(metadata: Metadata): CallerReach | undefined {
  const [queues, payloads] = [QUEUES_KEY, PAYLOADS_KEY].map((key): Reach => {
    const [names] = metadata.get(key);
    return typeof names === "string" ? new Set(names.split(",")) : "all";
  });
  if (queues === undefined || payloads === undefined) return undefined;
  return queues === "all" && payloads === "all" ? undefined : { queues, payloads };
}
