// The configuration that `taskmesh init` writes for a machine.
import { randomBytes } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { isIP } from "node:net";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { applyEdits, modify } from "jsonc-parser";
import { isLoopback, joinHostPort } from "../../contract/input/host-port.js";
import type { Config } from "../../platform/config/schema.js";

export const CHART_FOLDER = fileURLToPath(
  new URL("../../../deploy/helm/taskmesh", import.meta.url),
);

interface ProductionSettings {
  readonly common: { readonly nodes: { readonly grpcPort: number } };
  /** The `redis` section of each kind of mesh. */
  readonly ownRedis: object;
  readonly managedRedis: object;
  readonly sentinelPort: number;
}

/**
 * The settings of every production mesh. They are in the chart, because Helm reads no file outside it. The ports of
 * Redis are not its defaults, which the service of a distribution's package takes. The last retry is due after about
 * eight hours.
 */
export function productionSettings(): ProductionSettings {
  const file = path.join(CHART_FOLDER, "files/production.json");
  return JSON.parse(readFileSync(file, "utf8")) as ProductionSettings;
}

export const CERTS_FOLDER = "certs";
export const TOKENS_FILE = "tokens.json";
export const CONNECTION_STRING_FILE = "connection-string.txt";
export const CONNECTION_ENV_FILE = "connection.env";
export const OWNER_ONLY = { mode: 0o600 };

export interface Machine {
  readonly id: string;
  readonly host: string;
}

export interface MachineFolder extends Machine {
  readonly folder: string;
  readonly config: Config;
}

/** Settings by their dotted names. */
type Settings = Readonly<Record<string, unknown>>;

/**
 * The settings that all machines of a new mesh share, with new passwords.
 * @param redisUrl a managed Redis, if any
 */
export function sharedConfig(mesh: string, machineCount: number, redisUrl?: string): string {
  const { common, ownRedis, managedRedis } = productionSettings();
  const group = {
    ...{ ...ownRedis, name: mesh, ca: `${CERTS_FOLDER}/ca.crt` },
    ...{ password: newPassword(), sentinelPassword: newPassword() },
  };
  const config = {
    mesh,
    ...common,
    nodes: { ...common.nodes, voters: machineCount >= 5 ? 5 : 3, dataDir: "data" },
    redis: redisUrl === undefined ? group : { ...managedRedis, url: redisUrl },
    tls: { folder: CERTS_FOLDER },
    access: { tokensFile: TOKENS_FILE },
  };
  return `${JSON.stringify(config, null, 2)}\n`;
}

export function newPassword(): string {
  return randomBytes(24).toString("hex");
}

/** The settings that differ between machines. */
export function ownSettings({ id, host }: Machine, hasOwnRedis: boolean): Settings {
  // Many distributions resolve a machine's own name to a loopback address, which peers could not reach.
  const listenHost = isIP(host) === 0 && !isLoopback(host) ? "0.0.0.0" : host;
  return {
    "nodes.id": id,
    "nodes.host": listenHost,
    "nodes.advertise.host": host,
    "gateway.host": listenHost,
    "metrics.host": listenHost,
    ...(hasOwnRedis && {
      "redis.certificate": `${CERTS_FOLDER}/node-${id}.crt`,
      "redis.key": `${CERTS_FOLDER}/node-${id}.key`,
    }),
  };
}

/** The settings that depend on which machines the mesh has. */
export function groupSettings(
  hosts: readonly string[],
  hasOwnRedis: boolean,
  sentinelPort = productionSettings().sentinelPort,
): Settings {
  const sentinels = hosts.map((host) => joinHostPort(host, sentinelPort));
  return { "nodes.count": hosts.length, ...(hasOwnRedis && { "redis.sentinels": sentinels }) };
}

/** Reads a file that an operator may have edited. */
export function readText(file: string): string {
  return new TextDecoder().decode(readFileSync(file));
}

/** Changes settings in the text of a config file, and keeps the rest as it is. */
export function withSettings(text: string, settings: Settings): string {
  const formattingOptions = { insertSpaces: true, tabSize: 2 };
  return Object.entries(settings).reduce(
    (result, [name, value]) =>
      applyEdits(result, modify(result, name.split("."), value, { formattingOptions })),
    text,
  );
}

/** Replaces a file atomically, unless it has this text already. */
export function updateSecretFile(file: string, text: string): void {
  if (existsSync(file) && readFileSync(file, "utf8") === text) return;
  writeFileSync(`${file}.new`, text, OWNER_ONLY);
  renameSync(`${file}.new`, file);
}
