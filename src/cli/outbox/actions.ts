// Implements `taskmesh outbox init` and `taskmesh outbox relay`.
import { isLoopback } from "../../contract/input/host-port.js";
import { captureGrpcLog, createLogger, logField } from "../../platform/telemetry/logger.js";
import { serveMetrics } from "../../platform/telemetry/metrics-server.js";
import type { NodeDirectory } from "../../rpc/calls/peers.js";
import { directoryOf } from "../../sdk/client/mesh-location.js";
import { Database, reasonOf } from "../../sdk/outbox/database.js";
import { POLL_MS, RunningRelay } from "../../sdk/outbox/relay.js";
import { OUTBOX_SQL } from "../../sdk/outbox/schema.js";
import { relayClient } from "../../sdk/outbox/start-relay.js";
import { webPageCheck } from "../../security/access/web-pages.js";
import { channelOf, fetchOf, type ClientConfig } from "../../tooling/credentials.js";
import { nodeAddress, localNodes } from "../../tooling/local-addresses.js";
import { type CommonOptions, configOf } from "../context.js";
import { ExitError, usageError } from "../../tooling/exit.js";
import { hostComponent } from "../../launcher/children/hosted.js";
import { print } from "../terminal/output.js";

/** Long enough for a batch that waits for an unavailable mesh. */
const STOP_TIMEOUT_MS = 20_000;

export interface InitOptions {
  readonly databaseUrl?: string;
  readonly print?: boolean;
}

export interface RelayOptions extends CommonOptions {
  readonly databaseUrl?: string;
  readonly nodes?: string;
  readonly url?: string;
  readonly token?: string;
  readonly poll?: number;
  readonly listen: boolean;
  readonly metricsPort?: number;
  readonly metricsHost: string;
}

export async function init(options: InitOptions): Promise<void> {
  if (options.print === true) {
    process.stdout.write(OUTBOX_SQL);
    return;
  }
  const database = await databaseOf(options.databaseUrl);
  await database.createTable().catch((error: unknown) => {
    throw new ExitError(`cannot create taskmesh_outbox: ${reasonOf(error)}`);
  });
  print("taskmesh_outbox is ready");
}

export async function relay(options: RelayOptions): Promise<void> {
  const { poll: pollMs = POLL_MS.default, listen, metricsHost, metricsPort } = options;
  if (pollMs < POLL_MS.min || pollMs > POLL_MS.max)
    throw usageError(`--poll must be ${POLL_MS.min}ms to ${POLL_MS.max / 1_000}s`);
  const database = await databaseOf(options.databaseUrl);
  const { config } = configOf(options);
  if (metricsPort !== undefined && !isLoopback(metricsHost) && !config.tls.insecure)
    throw usageError(
      `--metrics-host ${metricsHost} would serve anyone, without TLS: use a loopback address, or set TASKMESH_TLS_INSECURE=true`,
    );
  const directory = await nodeDirectoryOf(options, config);
  const channel = await channelOf(config, options.token);
  const logger = createLogger({ log: config.log, fields: { [logField.component]: "outbox" } });
  captureGrpcLog(logger);
  const start = async (): Promise<RunningRelay> => {
    const mesh = relayClient(directory, channel);
    const runningRelay = new RunningRelay({
      ...{ database, mesh, pollMs, listen },
      log: ({ level, message, fields }) => logger[level](fields, message),
      closeMesh: () => mesh.stop(),
    });
    if (metricsPort !== undefined) {
      await serveMetrics({
        host: metricsHost,
        port: metricsPort,
        check: webPageCheck({ ...config, metrics: { ...config.metrics, host: metricsHost } }, true),
        text: () => runningRelay.metrics(),
        onError: (error) => logger.error(`cannot collect metrics: ${reasonOf(error)}`),
      }).catch(async (error: unknown) => {
        await runningRelay.stop();
        throw new ExitError(`cannot serve metrics: ${reasonOf(error)}`);
      });
    }
    logger.info("the relay has started");
    return runningRelay;
  };
  await hostComponent({ start, logger, stopTimeoutMs: STOP_TIMEOUT_MS });
}

async function databaseOf(urlOption: string | undefined): Promise<Database> {
  const url = urlOption ?? process.env["DATABASE_URL"];
  if (url === undefined) throw usageError("pass --database-url, or set DATABASE_URL");
  const source = urlOption === undefined ? "DATABASE_URL" : "--database-url";
  return Database.fromUrl(url, source).catch((error: unknown) => {
    throw usageError(reasonOf(error));
  });
}

async function nodeDirectoryOf(
  { nodes, url, token }: RelayOptions,
  config: ClientConfig,
): Promise<NodeDirectory> {
  if (nodes !== undefined && url !== undefined) throw usageError("pass either --nodes or --url");
  const configured =
    config.connection?.nodes ?? localNodes(config).map(({ port }) => nodeAddress(config, port));
  const location =
    url === undefined ? { nodes: nodes?.split(",") ?? configured } : { gateway: url };
  return directoryOf(location, () => Promise.resolve(fetchOf(config, token))).catch(
    (error: unknown) => {
      throw usageError(`${url === undefined ? "--nodes" : "--url"}: ${reasonOf(error)}`);
    },
  );
}
