// Passes the caller's allowed queues from the access check to the handlers, in the call's metadata. A token can be
// changed while its stream is open, so a stream's handler reads the scope each time it needs it.
import { isDeepStrictEqual } from "node:util";
import type { Metadata } from "@grpc/grpc-js";
import type { QueueScope, Right } from "../../../security/access/grants.js";
import { type Principal, scopeOfPrincipal } from "../../../security/access/principal.js";

/** Set by the access check, and never accepted from the caller. */
const QUEUES_KEY = "taskmesh-queues";
const PAYLOADS_KEY = "taskmesh-payloads";

const NO_QUEUES: QueueScope = new Set();

export interface CallerScope {
  readonly queues: QueueScope;
  /** Queues whose task data and results the caller may read. */
  readonly payloads: QueueScope;
}

const listeners = new WeakMap<Metadata, () => void>();

/** @param hidesPayloads whether task data and results require the operate role */
export function scopeOfCall(caller: Principal, right: Right, hidesPayloads: boolean): CallerScope {
  const queues = scopeOfPrincipal(caller, right) ?? NO_QUEUES;
  // A submission's key may match another caller's task, which is then returned.
  const payloadRight = hidesPayloads ? "operate" : right === "submit" ? "read" : undefined;
  const payloads =
    payloadRight === undefined ? "all" : (scopeOfPrincipal(caller, payloadRight) ?? NO_QUEUES);
  return { queues, payloads };
}

/** Must be called for every admitted call. */
export function setCallerScope(metadata: Metadata, { queues, payloads }: CallerScope): void {
  metadata.remove(QUEUES_KEY);
  metadata.remove(PAYLOADS_KEY);
  if (queues !== "all") metadata.set(QUEUES_KEY, [...queues].join(","));
  if (payloads !== "all") metadata.set(PAYLOADS_KEY, [...payloads].join(","));
}

/** Replaces the scope of a call in flight, and notifies its handler if the scope differs. */
export function updateCallerScope(metadata: Metadata, scope: CallerScope): void {
  const previous = callerScopeOf(metadata);
  setCallerScope(metadata, scope);
  if (!isDeepStrictEqual(previous, callerScopeOf(metadata))) listeners.get(metadata)?.();
}

/** For a handler that has passed the scope on to others. A call has at most one listener. */
export function onCallerScopeChange(metadata: Metadata, listener: () => void): void {
  listeners.set(metadata, listener);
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
