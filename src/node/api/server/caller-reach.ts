// Which queues the caller of a call reaches, in its metadata: the gate of a node writes it there, and who answers
// goes by it. And whose call it is that a gateway hands on.
import { InterceptingCall, type Interceptor, type Metadata } from "@grpc/grpc-js";
import type { Reach } from "../../../security/access/grants.js";

/** What a gateway says of its caller; believed of gateways alone. */
export const CALLER_KEY = "taskmesh-caller";
/** Set by the gate and never taken from outside. */
const QUEUES_KEY = "taskmesh-queues";
const PAYLOADS_KEY = "taskmesh-payloads";

/** Of the calls of a gateway: each says whose it is. @param caller as `callerText` writes it */
export function callingFor(caller: string): Interceptor {
  return (options, nextCall) =>
    new InterceptingCall(nextCall(options), {
      start: (metadata, listener, next) => {
        metadata.set(CALLER_KEY, caller);
        next(metadata, listener);
      },
    });
}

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
