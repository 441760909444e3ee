// Opens presence streams with gRPC, each on its own connection.
import {
  type ChannelCredentials,
  credentials,
  type Interceptor,
  status,
  type StatusObject,
} from "@grpc/grpc-js";
import { type HoldResponse, PresenceServiceClient } from "../../gen/mesh/v1/presence_service.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import type { DialWitness, PresenceConnection, PresenceListener } from "./presence-streams.js";

const MAX_TIMER_MS = 2 ** 31 - 1;

export function grpcDialer(
  channelCredentials: ChannelCredentials = credentials.createInsecure(),
  interceptors: Interceptor[] = [],
): DialWitness {
  return (address, listener) => {
    const client = new PresenceServiceClient(address, channelCredentials, {
      ...NODE_CHANNEL_OPTIONS,
      // An HTTP/2 ping timeout would close the connection to a node that is only silent.
      "grpc.keepalive_time_ms": -1,
      // A worker that wakes must not need a handshake.
      "grpc.client_idle_timeout_ms": MAX_TIMER_MS,
      interceptors,
    });
    return hold(client, listener);
  };
}

function hold(client: PresenceServiceClient, listener: PresenceListener): PresenceConnection {
  const stream = client.hold();
  stream.on("data", (response: HoldResponse) => listener.onResponse(response));
  stream.on("status", ({ code, details }: StatusObject) => {
    if (code === status.OK) listener.onEnd("ok");
    // gRPC keeps only the text of the system error.
    else listener.onEnd(details.includes("ECONNREFUSED") ? "refused" : "broken");
  });
  // The status event that follows reports the error.
  stream.on("error", () => undefined);
  return {
    ping: (request) => void stream.write(request),
    reopen: (next) => hold(client, next),
    close: () => {
      stream.cancel();
      client.close();
    },
  };
}
