// grpc-js keeps the process alive and sends pings while any call is open, and has no `unref` for a call. This uses its
// private fields. The library is pinned and bundled, and a test checks that an idle stream lets a process exit.

/** One of the objects that grpc-js nests for a call. Only the innermost has the transport. */
interface CallLayer {
  readonly call?: CallLayer;
  readonly nextCall?: CallLayer;
  readonly child?: CallLayer | null;
  readonly underlyingCalls?: readonly CallLayer[];
  readonly transport?: Record<"addActiveCall" | "removeActiveCall", (call: CallLayer) => void>;
}

/** Sets whether an open call keeps the process alive. A new call does. */
export function setCallActive(call: object, isActive: boolean): void {
  let layer: CallLayer | undefined = call;
  while (layer !== undefined && layer.transport === undefined)
    layer = layer.call ?? layer.nextCall ?? layer.child ?? layer.underlyingCalls?.at(-1);
  if (isActive) layer?.transport?.addActiveCall(layer);
  else layer?.transport?.removeActiveCall(layer);
}
