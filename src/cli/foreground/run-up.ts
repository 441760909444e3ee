// Implements `taskmesh up`, which runs a whole mesh on this machine until it is stopped.
import path from "node:path";
import { type Config, requiresClientCertificate } from "../../platform/config/schema.js";
import { certificateFiles } from "../../security/tls/certificate-files.js";
import type { RedisEndpoint } from "../../platform/redis/endpoint.js";
import { localNodes } from "../../tooling/local-addresses.js";
import { type CommonOptions, serverConfigOf, flagOverride } from "../context.js";
import { usageError } from "../../tooling/exit.js";
import { paint, formatPairs, print } from "../terminal/output.js";
import { rejectForeignMesh } from "../../launcher/mesh/foreign-mesh.js";
import { MeshLauncher, meshAddresses } from "../../launcher/mesh/mesh-launcher.js";
import { ModuleWatch } from "../../launcher/mesh/module-watch.js";
import { launcherLogger, report, runUntilStopped } from "./run-launcher.js";
import { portClaims } from "../../launcher/mesh/ports.js";

/** More nodes than this are shown as a range. */
const MAX_NODES_SHOWN = 5;
const NOTHING_TO_WATCH =
  "--watch has nothing to watch: set worker.handlers or TASKMESH_WORKER_HANDLERS";

export interface UpOptions extends CommonOptions {
  readonly nodes?: string;
  readonly data?: string;
  readonly watch?: boolean;
  readonly restart: boolean;
  readonly json?: boolean;
}

export async function up(options: UpOptions): Promise<void> {
  const count = /^\d+$/.test(options.nodes ?? "") ? Number(options.nodes) : options.nodes;
  const { config, file } = serverConfigOf(
    options,
    [
      ...flagOverride("--nodes", "nodes.count", count),
      ...flagOverride("--data", "nodes.dataDir", options.data),
    ],
    { isLocal: true },
  );
  const { handlers } = config.worker;
  if (options.watch === true && handlers === undefined) {
    throw usageError(NOTHING_TO_WATCH);
  }
  await rejectForeignMesh(config);
  const logger = launcherLogger(config, "up");
  const { restart } = options;
  const launcher = new MeshLauncher({ config, file, restart, logger, report });
  await runUntilStopped({
    command: "up",
    launcher,
    config,
    ports: portClaims(config, localNodes(config)),
    onReady: async (redis, stopRequested) => {
      printReady(config, redis, options.json === true);
      if (options.watch !== true || handlers === undefined) return;
      const watch = await watchHandlers(handlers, launcher);
      await stopRequested;
      watch.close();
    },
  });
}

/** Reloads the nodes' handlers whenever the module changes, and reports the result. */
function watchHandlers(
  file: string,
  launcher: Pick<MeshLauncher, "reloadHandlers">,
): Promise<ModuleWatch> {
  return ModuleWatch.start(file, async () => {
    const failure = await launcher.reloadHandlers();
    if (failure === undefined) report("reloaded the handlers on every node");
    else report(`reload failed; the nodes keep the previous handlers: ${failure}`);
  });
}

function printReady(config: Config, endpoint: RedisEndpoint, json: boolean): void {
  const addresses = meshAddresses(config, endpoint);
  const { gateway: url, nodes, redis } = addresses;
  if (json) {
    print(JSON.stringify(addresses));
    return;
  }
  const { folder, ca } = config.tls;
  const caOption = folder === undefined ? "" : `--cacert ${path.resolve(folder, ca)} `;
  const client = requiresClientCertificate(config) && certificateFiles(config, { role: "client" });
  const certOption = client ? `--cert ${client.certificate} --key ${client.key} ` : "";
  const needsToken = config.access.tokensFile !== undefined || config.access.jwt !== undefined;
  const token = needsToken ? '-H "authorization: Bearer $TASKMESH_TOKEN" ' : "";
  const rows: [string, string][] = [
    ["dashboard", url],
    ["gateway", url],
    ["nodes", nodesLine(nodes.map((node) => `${node.id} ${node.address}`))],
    ["redis", redis],
    ["metrics", `${url}/metrics, node targets: ${url}/metrics/targets`],
    ["data", config.nodes.dataDir],
    [
      "try",
      `curl ${caOption}${certOption}${token}-H 'content-type: application/json' -d '{"type":"process","data":"Hello World"}' ${url}/tasks`,
    ],
  ];
  print();
  print(
    `${paint(["bold", "green"], `${config.mesh} is ready`)}  ${paint("dim", "Ctrl+C stops it")}`,
  );
  for (const line of formatPairs(rows)) print(`  ${line}`);
  print();
}

function nodesLine(nodes: readonly string[]): string {
  const [first = "", ...others] = nodes;
  if (nodes.length <= MAX_NODES_SHOWN) return nodes.join("   ");
  return `${nodes.length}: ${first} to ${others.at(-1) ?? first}`;
}
