// The settings of the RabbitMQ nodes, and of the Celery application that uses them.
import type { CertificateFiles } from "../../src/security/tls/certificate-files.js";
import type { Broker } from "./deployment.js";

/**
 * RabbitMQ calls heartbeat timeouts of 5 to 20 s optimal (https://rabbitmq.com/docs/heartbeats), and the lowest
 * fails over first. Celery's default negotiates 60 s. Celery's producers have no heartbeats, so the read, write
 * and confirm timeouts, which py-amqp leaves unset, get the same value. The connect timeout keeps Celery's 4 s.
 */
const TIMEOUT_SECONDS = 5;
/** kombu's limit for trying all nodes defaults to one connect timeout, which a frozen node uses up. */
const CONNECT_RETRIES_SECONDS = 15;
/**
 * A client that reconnects declares its queues, which blocks until the cluster drops the frozen node. Erlang's
 * default of 60 s would hide the effect of every client timeout.
 */
export const NET_TICK_SECONDS = 10;

export type Timeouts = "recommended" | "default";

export function brokerOf(ports: readonly number[], ca: string, timeouts: Timeouts): Broker {
  const url = ports.map((port) => `amqps://guest:guest@localhost:${port}//`).join(";");
  const config = {
    // 2 is Python's ssl.CERT_REQUIRED.
    broker_use_ssl: { ca_certs: ca, cert_reqs: 2, server_hostname: "localhost" },
    broker_transport_options: { confirm_publish: true },
    task_default_queue_type: "quorum",
    task_create_missing_queue_type: "quorum",
  };
  if (timeouts === "default") return { url, config };
  return {
    url,
    config: {
      ...config,
      broker_heartbeat: TIMEOUT_SECONDS,
      broker_transport_options: {
        ...config.broker_transport_options,
        connect_retries_timeout: CONNECT_RETRIES_SECONDS,
        read_timeout: TIMEOUT_SECONDS,
        write_timeout: TIMEOUT_SECONDS,
      },
    },
    publishOptions: { timeout: TIMEOUT_SECONDS, confirm_timeout: TIMEOUT_SECONDS },
  };
}

/** The text of a node's rabbitmq.conf. */
export function nodeConfig(port: number, seedNode: string, tls: CertificateFiles): string {
  return `listeners.tcp = none
listeners.ssl.default = 127.0.0.1:${port}
ssl_options.cacertfile = ${tls.ca}
ssl_options.certfile = ${tls.certificate}
ssl_options.keyfile = ${tls.key}
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = ${seedNode}
# The seed node has no peer to wait for.
cluster_formation.discovery_retry_limit = 1
cluster_partition_handling = pause_minority
`;
}

/** Mutual TLS between nodes, as in a mesh. */
export function distributionConfig(tls: CertificateFiles): string {
  const files = `{cacertfile, "${tls.ca}"}, {certfile, "${tls.certificate}"}, {keyfile, "${tls.key}"}`;
  return `[{server, [${files}, {verify, verify_peer}, {fail_if_no_peer_cert, true}]},
 {client, [${files}, {verify, verify_peer}]}].
`;
}
