// How whoever calls a node connects to it: other nodes, the gateway and the CLI.
import type { ClientOptions } from "@grpc/grpc-js";

import { MAX_MESSAGE_BYTES } from "./fixed-limits.js";
import { PING_TIMEOUT_MS, watchClientSessions } from "./keepalive.js";

watchClientSessions();

// Unlike https_proxy, grpc_proxy is set on purpose for gRPC.
const { grpc_proxy = "", TASKMESH_USE_PROXY = String(grpc_proxy !== "") } = process.env;
const USES_PROXY = /^\s*(true|yes|on|1)\s*$/i.test(TASKMESH_USE_PROXY);

/** Options of a channel to a node. gRPC's own bound of 4 MiB is too small for a batch's answer. */
export const NODE_CHANNEL_OPTIONS: Partial<ClientOptions> = {
  "grpc.max_receive_message_length": MAX_MESSAGE_BYTES,
  "grpc.max_send_message_length": MAX_MESSAGE_BYTES,
  "grpc.enable_channelz": 0,
  // A peer that is cut off without a word is noticed by a ping that goes unanswered.
  "grpc.keepalive_time_ms": 5_000,
  "grpc.keepalive_timeout_ms": PING_TIMEOUT_MS,
  // A node that comes back is a node again in a moment, not within gRPC's two minutes: calls wait for it.
  "grpc.initial_reconnect_backoff_ms": 100,
  "grpc.max_reconnect_backoff_ms": 250,
  // Names are looked up again at once where a connection fails, not within gRPC's half a minute: a container
  // that is started again has another address behind the same name.
  "grpc.dns_min_time_between_resolutions_ms": 500,
  // Nobody sets gRPC's options by TXT records, which would be asked for each time.
  "grpc.service_config_disable_resolution": 1,
  // No connection, and no wait after a failure, is shared with another channel to the same node: a try is
  // a try of the channel's own, and its failure is news.
  "grpc.use_local_subchannel_pool": 1,
  // What may be resent is decided by the forwarder alone.
  "grpc.enable_retries": 0,
  // https_proxy is usually meant for the internet, and no_proxy cannot list nodes discovered later.
  "grpc.enable_http_proxy": USES_PROXY ? 1 : 0,
};
