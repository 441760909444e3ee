// Passes the caller's allowed queues from the access check to the handlers, in the call's metadata.
import type { Metadata } from "@grpc/grpc-js";
import type { QueueScope } from "../../../security/access/grants.js";

/** Set by the access check, and never accepted from the caller. */
const QUEUES_KEY = "taskmesh-queues";
const PAYLOADS_KEY = "taskmesh-payloads";

/** The caller's scope. */
export interface CallerScope {
  readonly queues: QueueScope;
  /** Queues whose task data and results the caller may read. */
  readonly payloads: QueueScope;
}

/** Must be called for every admitted call. */
export function setCallerScope(metadata: Metadata, { queues, payloads }: CallerScope): void {
  metadata.remove(QUEUES_KEY);
  metadata.remove(PAYLOADS_KEY);
  if (queues !== "all") metadata.set(QUEUES_KEY, [...queues].join(","));
  if (payloads !== "all") metadata.set(PAYLOADS_KEY, [...payloads].join(","));
}

/** Undefined if the caller is unrestricted. */
export function callerScopeOf(metadata: Metadata): CallerScope | undefined {
  const [queues, payloads] = [QUEUES_KEY, PAYLOADS_KEY].map((key): QueueScope => {
    const [names] = metadata.get(key);
    return typeof names === "string" ? new Set(names.split(",")) : "all";
  });
  if (queues === undefined || payloads === undefined) return undefined;
  return queues === "all" && payloads === "all" ? undefined : { queues, payloads };
}
