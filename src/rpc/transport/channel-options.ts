// gRPC channel options for connections to a node from other nodes, the gateway and the CLI.
import type { ClientOptions } from "@grpc/grpc-js";

import { MAX_MESSAGE_BYTES } from "./fixed-limits.js";
import { installFraming } from "./framing.js";
import { PING_TIMEOUT_MS } from "./keepalive.js";
import { installNodeConnections, NODE_CONNECTION } from "./node-connections.js";

installNodeConnections();
installFraming();

// Unlike https_proxy, grpc_proxy is set on purpose for gRPC.
const { grpc_proxy = "", TASKMESH_USE_PROXY = String(grpc_proxy !== "") } = process.env;
const USES_PROXY = /^\s*(true|yes|on|1)\s*$/i.test(TASKMESH_USE_PROXY);

export const PING_INTERVAL_MS = 3_000;

/** Options for a channel to a node. gRPC's default limit of 4 MiB is too small for a batch response. */
export const NODE_CHANNEL_OPTIONS: Partial<ClientOptions> = {
  [NODE_CONNECTION]: 1,
  "grpc.max_receive_message_length": MAX_MESSAGE_BYTES,
  "grpc.max_send_message_length": MAX_MESSAGE_BYTES,
  "grpc.enable_channelz": 0,
  // Pings detect a silently partitioned peer before retransmissions have backed off by more than a few seconds.
  "grpc.keepalive_time_ms": PING_INTERVAL_MS,
  // An idle connection stalls too, if the node sent something during the outage.
  "grpc.keepalive_permit_without_calls": 1,
  "grpc.keepalive_timeout_ms": PING_TIMEOUT_MS,
  // Reconnect quickly to a restarted node, because calls wait for it. gRPC's default backoff reaches two
  // minutes.
  "grpc.initial_reconnect_backoff_ms": 100,
  "grpc.max_reconnect_backoff_ms": 250,
  // If gRPC resolves names, it must do so promptly after a failure, instead of after 30 s. A restarted container
  // has a new address under the same name.
  "grpc.dns_min_time_between_resolutions_ms": 500,
  // Skips the TXT lookup for a service config, which is never used.
  "grpc.service_config_disable_resolution": 1,
  // Do not share connections or backoff with other channels to the same node. Each channel then makes its own
  // attempts and sees only its own failures.
  "grpc.use_local_subchannel_pool": 1,
  // Only the forwarder decides what may be resent.
  "grpc.enable_retries": 0,
  // https_proxy is usually meant for the internet, and no_proxy cannot list nodes discovered later.
  "grpc.enable_http_proxy": USES_PROXY ? 1 : 0,
};
