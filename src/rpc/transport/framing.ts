// grpc-js copies each message only to put the five bytes of its frame header in front. With large payloads, those
// copies cause most of a leader's garbage collections, so messages are encoded behind their header.
// grpc-js has no hook for that, so this wraps private methods. The library is pinned and bundled.
import { CompressionFilter } from "@grpc/grpc-js/build/src/compression-filter.js";
import { BaseServerInterceptingCall } from "@grpc/grpc-js/build/src/server-interceptors.js";
import { frameOf } from "../../wire/frame.js";

interface ServerCallInternals {
  readonly handler: { readonly serialize: (value: unknown) => Buffer };
}

export function installFraming(): void {
  Reflect.set(
    BaseServerInterceptingCall.prototype,
    "serializeMessage",
    function (this: ServerCallInternals, value: unknown) {
      return frameOf(this.handler.serialize(value));
    },
  );
  const identity = Reflect.get(new CompressionFilter({}, {}), "sendCompression") as object;
  Reflect.set(Object.getPrototypeOf(identity) as object, "writeMessage", frameOf);
}
