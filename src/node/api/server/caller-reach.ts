// Passes the caller's allowed queues from the access check to the handlers, in the call's metadata.
import type { Metadata } from "@grpc/grpc-js";
import type { Reach } from "../../../security/access/grants.js";

/** Set by the access check, and never accepted from the caller. */
const QUEUES_KEY = "taskmesh-queues";
const PAYLOADS_KEY = "taskmesh-payloads";

/** The caller's scope. */
export interface CallerReach {
  readonly queues: Reach;
  /** Queues whose task data and results the caller may read. */
  readonly payloads: Reach;
}

/** Must be called for every admitted call. */
export function markReach(metadata: Metadata, { queues, payloads }: CallerReach): void {
  for (const [key, reach] of [
    [QUEUES_KEY, queues],
    [PAYLOADS_KEY, payloads],
  ] as const) {
    metadata.remove(key);
    if (reach !== "all") metadata.set(key, [...reach].join(","));
  }
}

/** Undefined if the caller is unrestricted. */
export function reachIn(metadata: Metadata): CallerReach | undefined {
  const [queues, payloads] = [QUEUES_KEY, PAYLOADS_KEY].map((key): Reach => {
    const [names] = metadata.get(key);
    return typeof names === "string" ? new Set(names.split(",")) : "all";
  });
  if (queues === undefined || payloads === undefined) return undefined;
  return queues === "all" && payloads === "all" ? undefined : { queues, payloads };
}
