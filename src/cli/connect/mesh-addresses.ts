// Finds the addresses at which applications reach the nodes, from the config of an admin folder, a machine or `up`.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { joinHostPort } from "../../contract/input/host-port.js";
import { CONFIG_FILE, type LoadedConfig, loadConfig } from "../../platform/config/load.js";
import type { Config } from "../../platform/config/schema.js";
import { toHostPort } from "../../platform/redis/endpoint.js";
import { parseCertificates, readPem } from "../../security/tls/certificate-files.js";
import { parseAltNames } from "../../security/tls/identity.js";
import { advertisedPort, localNodes, reachableHost } from "../../tooling/local-addresses.js";

/** The file in an admin folder in which `init` lists the nodes, one on each line. */
export const NODES_FILE = "nodes.txt";

interface MachineGateway {
  readonly id: string;
  readonly certificate: string;
}

/** `host:port` of at least one node, and of all that the config knows. */
export function meshAddresses({ config, file }: LoadedConfig): readonly string[] {
  if (config.nodes.id !== undefined || config.redis.supervised) return machineAddresses(config);
  const listed = file === undefined ? [] : adminAddresses(config, path.dirname(file));
  if (listed.length > 0) return listed;
  return localNodes(config).map((node) =>
    joinHostPort(advertisedHost(config), advertisedPort(config, node) ?? node.port),
  );
}

/** The address of the node on a machine. */
export function advertisedAddress(config: Config): string {
  return joinHostPort(advertisedHost(config), advertisedNodePort(config));
}

function advertisedHost({ nodes }: Config): string {
  return nodes.advertise.host ?? reachableHost(nodes.host);
}

function advertisedNodePort({ nodes }: Config): number {
  return nodes.advertise.port ?? nodes.grpcPort;
}

/** Each machine that runs one of the mesh's own Sentinels also runs a node. */
export function machineAddresses(config: Config): readonly string[] {
  const { supervised, sentinels } = config.redis;
  const peers = (supervised ? sentinels : []).map((sentinel) =>
    joinHostPort(toHostPort(sentinel).host, advertisedNodePort(config)),
  );
  return [...new Set([advertisedAddress(config), ...peers])];
}

/** Empty if the folder is not an admin folder. */
function adminAddresses(config: Config, folder: string): readonly string[] {
  const nodesFile = path.join(folder, NODES_FILE);
  if (existsSync(nodesFile)) return readFileSync(nodesFile, "utf8").match(/\S+/g) ?? [];
  // Without the list, the gateway certificates still name every machine.
  return machineGateways(config).flatMap(({ id, certificate }) => {
    const machineFile = path.join(folder, "..", id, CONFIG_FILE);
    if (existsSync(machineFile))
      return advertisedAddress(loadConfig({ file: machineFile, env: {} }).config);
    const host = firstHostOf(certificate);
    return host === undefined ? [] : joinHostPort(host, config.nodes.grpcPort);
  });
}

/** Whether `init` wrote this config for the administrator of machines or pods. */
export function isAdminFolder({ config, file }: LoadedConfig): boolean {
  const listsNodes = file !== undefined && existsSync(path.join(path.dirname(file), NODES_FILE));
  return listsNodes || machineGateways(config).length > 0;
}

/** Empty unless this is the config of an admin folder. */
export function adminHosts({ config, file }: LoadedConfig): string[] {
  const { nodes, redis, tls } = config;
  if (file === undefined || tls.folder === undefined || nodes.id !== undefined || redis.supervised)
    return [];
  return adminAddresses(config, path.dirname(file)).map((address) => toHostPort(address).host);
}

/** The machines that `init` was last given. Empty unless this is the config of an admin folder. */
export function listedMachines({
  config,
  file,
}: LoadedConfig): { readonly id: string | undefined; readonly host: string }[] {
  if (file === undefined || !existsSync(path.join(path.dirname(file), NODES_FILE))) return [];
  const ids = new Map(machineGateways(config).map((one) => [firstHostOf(one.certificate), one.id]));
  const addresses = adminAddresses(config, path.dirname(file)).map(toHostPort);
  return addresses.map(({ host }) => ({ id: ids.get(host), host }));
}

/** The certificate file of each machine's gateway. Only an admin folder has any. */
export function machineGateways({ tls: { folder } }: Config): MachineGateway[] {
  if (folder === undefined || !existsSync(folder)) return [];
  return readdirSync(folder)
    .sort()
    .flatMap((name) => {
      const id = /^gateway-(n\d+)\.crt$/.exec(name)?.[1];
      return id === undefined ? [] : { id, certificate: path.join(folder, name) };
    });
}

function firstHostOf(file: string): string | undefined {
  const [certificate] = parseCertificates(readPem(file), file);
  return parseAltNames(certificate.subjectAltName ?? "").find(({ kind }) => kind !== "URI")?.value;
}
