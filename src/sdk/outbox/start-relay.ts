// Starts a relay inside an application's process.
import type { ChannelCredentials } from "@grpc/grpc-js";
import { MeshClient } from "../../rpc/calls/mesh-client.js";
import { FLAG, validateOptions, isUint32, type Rules, ANY } from "../../rpc/calls/option-rules.js";
import type { NodeDirectory } from "../../rpc/calls/peers.js";
import { OutageClock } from "../../rpc/transport/outage-clock.js";
import {
  CONNECTION_RULES,
  type ConnectionOptions,
  resolveConnection,
} from "../client/connection-options.js";
import type { WorkerLog } from "../worker/worker-options.js";
import { Database } from "./database.js";
import { MESH_RETRY_MS, POLL_MS, RunningRelay } from "./relay.js";
import { prepareConnection } from "../client/connect.js";

/** Connection options, as for a client, plus the relay's settings. */
export type RelayOptions = ConnectionOptions & {
  /** `postgresql://user:password@host:5432/database`. Add `?sslmode=verify-full` for TLS. */
  readonly databaseUrl: string;
  /** The longest time between two reads of the table, 1 to 60,000 milliseconds. Default: 250. */
  readonly pollMs?: number | undefined;
  /** Whether to use LISTEN in addition to polling. Turn it off behind a transaction pooler. Default: true. */
  readonly listen?: boolean | undefined;
  /** Receives log lines. Default: they are written to stderr. */
  readonly log?: WorkerLog | undefined;
};

/** A running relay, created by `startRelay`. */
export interface Relay {
  /** Reads the table's lag and size, and returns them in Prometheus' text format. */
  metrics(): Promise<string>;
  /** Finishes the current batch and closes the connections. Other rows stay for the next relay. */
  stop(): Promise<void>;
}

const RULES: Rules<RelayOptions> = {
  ...CONNECTION_RULES,
  databaseUrl: ANY,
  pollMs: [
    (value) => isUint32(value) && Number(value) >= POLL_MS.min && Number(value) <= POLL_MS.max,
    `must be a whole number from ${POLL_MS.min} to ${POLL_MS.max}`,
  ],
  listen: FLAG,
  log: [(value) => typeof value === "function", "must be a function"],
};

/**
 * Starts a relay, which runs until `stop`. It does not wait for PostgreSQL or the mesh: failures are
 * logged and retried.
 *
 * @throws RefusedError "invalid_field"; Error if `pg` is not installed
 */
export async function startRelay(options: RelayOptions): Promise<Relay> {
  validateOptions(RULES, options);
  const { databaseUrl, pollMs = POLL_MS.default, listen = true, log = writeLine } = options;
  const database = await Database.fromUrl(databaseUrl);
  const { credentials, directory } = await prepareConnection(resolveConnection(options));
  const mesh = relayClient(directory, credentials.channel);
  const closeMesh = (): void => {
    mesh.stop();
    credentials.close();
  };
  return new RunningRelay({ database, mesh, pollMs, listen, log, closeMesh });
}

/** @internal */
export function relayClient(directory: NodeDirectory, channel?: ChannelCredentials): MeshClient {
  // A batch keeps a transaction open, so it must not wait for Redis. Its rows are sent again.
  const outage = OutageClock.FIXED;
  const mesh = new MeshClient({ directory, retryForMs: MESH_RETRY_MS, outage, channel });
  mesh.start();
  return mesh;
}

const writeLine: WorkerLog = ({ message, fields }) => {
  const suffix = Object.keys(fields).length === 0 ? "" : ` ${JSON.stringify(fields)}`;
  process.stderr.write(`taskmesh outbox: ${message}${suffix}\n`);
};
