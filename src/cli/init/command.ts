// `taskmesh init`: validates the machines, writes their folders and prints what to do with them.
import { existsSync } from "node:fs";
import { isIP } from "node:net";
import path from "node:path";
import type { Command } from "commander";
import { shellQuote } from "../../contract/presentation.js";
import { CONNECTION_STRING_VARIABLE } from "../../contract/input/connection-string.js";
import { isLoopback, isWildcard, joinHostPort } from "../../contract/input/host-port.js";
import { shownValue } from "../../contract/input/secret-text.js";
import type { ListTokensResponse } from "../../gen/mesh/v1/token.js";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import { incompleteConfigSchema } from "../../platform/config/schema.js";
import { toHostPort } from "../../platform/redis/endpoint.js";
import { readTokenFile } from "../../security/access/token-file.js";
import { ExitError, usageError } from "../../tooling/exit.js";
import { CliCommand } from "../context.js";
import { formatPairs, paint, print } from "../terminal/output.js";
import type { Deployment } from "./deployment.js";
import type { Image, Release } from "./kubernetes.js";
import { CHART_FOLDER, CONNECTION_STRING_FILE, TOKENS_FILE } from "./machine-config.js";

/** The limit of `redis.sentinels`. */
const MAX_MACHINES = 32;
/** The last label needs a letter, so that a mistyped IPv4 address is not taken for a name. */
const HOST_NAME = /^(?=.{1,253}$)([a-z\d][\w-]*\.)*(?=.*[a-z])[a-z\d][\w-]*$/;

const NAMESPACE = /^[a-z\d]([a-z\d-]{0,61}[a-z\d])?$/;
/** The port of a registry comes before a slash, and a tag after the last. */
const IMAGE = /^((?:[\w.:-]+\/)*[\w.-]+)(?::(\w[\w.-]{0,127}))?(?:@(sha256:[\da-f]{64}))?$/;

interface InitOptions {
  readonly out: string;
  readonly mesh?: string;
  readonly redis?: string;
  readonly refresh?: boolean;
  readonly newAdmin?: boolean;
  readonly kubernetes?: string;
  readonly image?: string;
  readonly replicas?: number;
}

export function initCommand(): Command {
  return new CliCommand("init")
    .description("write the production configuration of a mesh, for machines or Kubernetes")
    .argument("[hosts...]", "the name or IP address of every machine")
    .option("--out <folder>", "directory for the folders", "taskmesh-cluster")
    .option("--mesh <name>", "mesh name (default: taskmesh)")
    .option("--redis <url>", "use this managed Redis instead of one on each machine")
    .option("--refresh", "copy the admin folder's certificates and tokens to the other folders")
    .option("--new-admin", "replace a lost admin folder, using copies of the machines' folders")
    .option("--kubernetes <namespace>", "write values for the Helm chart, instead of using hosts")
    .option("--image <image>", "with --kubernetes: the image that you built")
    .integer("--replicas <n>", "with --kubernetes: number of pods (default: 3)", 1, MAX_MACHINES)
    .option("--verbose", "show stack traces for unexpected errors")
    .addHelpText("after", "\nTo add or replace a machine, run it again with the new list of hosts.")
    .action(init);
}

async function init(names: readonly string[], options: InitOptions): Promise<void> {
  const { mesh, redis: url, kubernetes: namespace } = options;
  const [issue] = incompleteConfigSchema.safeParse({ mesh, redis: { url } }).error?.issues ?? [];
  if (issue !== undefined) throw usageError(`--${String(issue.path[0])}: ${issue.message}`);
  if (names.length > 0 === (namespace !== undefined))
    throw usageError("pass either the hosts of the machines, or --kubernetes with a namespace");
  try {
    await (namespace === undefined ? initMachines(names, options) : initPods(namespace, options));
  } catch (error) {
    if (!(error instanceof Error && "syscall" in error)) throw error;
    throw new ExitError(`${error.message}; correct that, or choose another --out`);
  }
}

async function initMachines(names: readonly string[], options: InitOptions): Promise<void> {
  if (options.image !== undefined || options.replicas !== undefined)
    throw usageError("--image and --replicas require --kubernetes");
  const hosts = parseHosts(names);
  const { out: directory, mesh, redis: redisUrl, refresh = false, newAdmin = false } = options;
  const meshTokens = refresh ? await runningMeshTokens(directory) : undefined;
  // Imported lazily because the certificate library is slow to load.
  const { writeDeployment } = await import("./deployment.js");
  const deployment = await writeDeployment({
    directory,
    hosts,
    mesh,
    redisUrl,
    refresh,
    newAdmin,
    meshTokens,
  });
  printInstructions(deployment, refresh || newAdmin);
  if (newAdmin) printRotation(deployment, directory);
}

async function initPods(namespace: string, options: InitOptions): Promise<void> {
  const { out: directory, mesh, redis: redisUrl, replicas, refresh = false } = options;
  if (!NAMESPACE.test(namespace)) {
    throw usageError(
      `--kubernetes ${shownValue(namespace)}: expected a namespace, of at most 63 characters from a-z, 0-9 and -`,
    );
  }
  if (replicas === 2) throw usageError("a mesh of two pods stops if either fails: use 1, 3 or 5");
  const image = options.image === undefined ? undefined : parseImage(options.image);
  const { writeRelease } = await import("./kubernetes.js");
  const { unrevokedIds } = await import("./token-merge.js");
  // The pods are often out of reach, so they are called only if updating their Secret is not enough.
  const needsMesh = refresh && unrevokedIds(path.join(directory, "admin")).length > 0;
  const meshTokens = needsMesh ? await runningMeshTokens(directory) : undefined;
  printRelease(
    await writeRelease({
      directory,
      namespace,
      image,
      replicas,
      mesh,
      redisUrl,
      refresh,
      meshTokens,
    }),
  );
}

function parseImage(text: string): Image {
  const [, repository, tag = "", digest = ""] = IMAGE.exec(text) ?? [];
  if (repository !== undefined) return { repository, tag, digest };
  throw usageError(
    `--image ${shownValue(text)}: expected an image such as registry.example.com/taskmesh:1`,
  );
}

/** Undefined for a new mesh, or one that cannot be reached. */
async function runningMeshTokens(directory: string): Promise<ListTokensResponse | undefined> {
  const file = path.join(directory, "admin", CONFIG_FILE);
  if (!existsSync(file)) return undefined;
  const { TokenClient } = await import("../connect/token-client.js");
  const { syncWithMesh } = await import("./token-merge.js");
  const mesh = new TokenClient(loadConfig({ file, env: {} }));
  return syncWithMesh(path.dirname(file), mesh).finally(() => mesh.close());
}

function section(title: string, lines: readonly string[]): void {
  print(paint("bold", title));
  for (const line of lines) print(`  ${line}`);
  print();
}

function printRotation({ machines, application }: Deployment, directory: string): void {
  const hosts = machines.map(({ host }) => host).join(" ");
  const refresh = `taskmesh init ${hosts} --out ${shellQuote(directory)} --refresh`;
  section("Replace the lost CA, in this order, with TASKMESH_CONFIG set as above", [
    "1. Copy each machine's folder to it. That revokes the lost admin token. Wait 10 s, then start any new machine.",
    `2. Give every application the new connection string or files in ${application}. Its current token stays valid.`,
    `3. taskmesh certs renew && ${refresh}`,
    "   Copy the machines' folders again, and wait 10 s.",
    `4. taskmesh certs renew --drop-old-ca && ${refresh}`,
    "   Copy the machines' folders, and update the applications again.",
  ]);
}

function parseHosts(names: readonly string[]): string[] {
  const hosts = names.map((name) => {
    // Sentinel compares addresses as text.
    const host =
      isIP(name) === 6 && URL.canParse(`http://[${name}]`)
        ? new URL(`http://[${name}]`).hostname.slice(1, -1)
        : name.toLowerCase();
    if ((isIP(host) !== 0 || HOST_NAME.test(host)) && !isWildcard(host)) return host;
    throw usageError(
      `${shownValue(name)} is not a machine's name or IP address: separate the hosts with spaces, and omit ports`,
    );
  });
  const repeated = hosts.find((host, at) => hosts.indexOf(host) !== at);
  if (repeated !== undefined)
    throw usageError(`${repeated} is listed twice: list each machine once`);
  const loopback = hosts.find(isLoopback);
  if (loopback !== undefined && !hosts.every(isLoopback)) {
    throw usageError(`the other machines cannot reach ${loopback}: use its network address`);
  }
  if (hosts.length === 2) {
    throw usageError("a mesh of two machines stops if either fails: list one, three or five");
  }
  if (hosts.length > MAX_MACHINES) throw usageError(`list at most ${MAX_MACHINES} machines`);
  return hosts;
}

function printInstructions(deployment: Deployment, isRefreshed: boolean): void {
  const { admin, application, machines, retired } = deployment;
  const [first] = machines;
  if (first === undefined) return;
  const hasNewList = retired.length > 0 || machines.some(({ isNew }) => isNew);
  const keptText = (host: string): string => {
    if (isRefreshed) return `copy it to ${host} again; no restart is needed`;
    return hasNewList
      ? `${host} keeps running; copy the updated config there when convenient`
      : "unchanged";
  };
  section(
    `Mesh ${first.config.mesh}`,
    formatPairs([
      ...machines.map(({ folder, host, isNew }): [string, string] => [
        folder,
        isNew ? `copy it to ${host}, as /var/lib/taskmesh` : keptText(host),
      ]),
      ...retired.map(({ folder, host }): [string, string] => [
        folder,
        `unused: keep ${host} stopped`,
      ]),
      [application, "the connection string, and the same credentials as files"],
      [admin, "keep it off the servers: it has the CA key and the admin token"],
    ]),
  );
  const { nodes, gateway, redis } = first.config;
  const redisPorts = redis.supervised ? [redis.port, redis.sentinels.map(toHostPort)[0]?.port] : [];
  if (machines.some(({ isNew }) => isNew)) {
    section("Start each new machine, in any order", [
      `taskmesh server --config /var/lib/taskmesh/${CONFIG_FILE}`,
      "# or as a service:",
      "useradd --system --home-dir /var/lib/taskmesh taskmesh",
      "cp /var/lib/taskmesh/taskmesh.service /etc/systemd/system/",
      "systemctl enable --now taskmesh",
      `# Machines call each other on ${[nodes.grpcPort, ...redisPorts].join(", ")}. Clients call ${nodes.grpcPort} and ${gateway.port}.`,
    ]);
  }
  const url = `https://${joinHostPort(first.host, gateway.port)}`;
  section("Check the mesh from here", [
    `export TASKMESH_CONFIG=${shellQuote(path.resolve(admin, CONFIG_FILE))}`,
    `export TASKMESH_TOKEN_FILE=${shellQuote(path.resolve(admin, "admin.token"))}`,
    `taskmesh status --wait-ready    # or log in at ${url} with that token`,
  ]);
  printConnection(deployment);
}

function printRelease(release: Release): void {
  const { name, namespace, valuesFile, secretsFile, admin, application, hasToken } = release;
  section(
    `Mesh ${name}`,
    formatPairs([
      [valuesFile, "the chart's values"],
      [secretsFile, "its secret values: keep them out of version control"],
      [application, "the connection string, and the same credentials as files"],
      [admin, "keep it out of the cluster: it has the CA key and the admin token"],
    ]),
  );
  section("Install or update it", [
    `helm upgrade --install ${name} ${shellQuote(CHART_FOLDER)} \\`,
    `  --namespace ${namespace} --create-namespace --wait --timeout 15m \\`,
    `  -f ${shellQuote(valuesFile)} -f ${shellQuote(secretsFile)}`,
  ]);
  if (!hasToken) return printConnection(release);
  section("Connect an application: Node.js, Python, BullMQ and Celery all read this Secret", [
    `envFrom: [{ secretRef: { name: ${name}-connection } }]`,
  ]);
}

function printConnection({ admin, application, hasToken }: Deployment | Release): void {
  const file = shellQuote(path.resolve(application, CONNECTION_STRING_FILE));
  if (hasToken) {
    section("Connect an application: Node.js, Python, BullMQ and Celery all read this secret", [
      `export ${CONNECTION_STRING_VARIABLE}="$(cat ${file})"`,
    ]);
    return;
  }
  // The name stays taken if the token has expired, or was replaced on a machine.
  const takenNames = new Set(readTokenFile(path.join(admin, TOKENS_FILE)).map(({ name }) => name));
  let name = "application";
  for (let number = 2; takenNames.has(name); number += 1) name = `application-${number}`;
  section(`${application} has no valid token: it was revoked or has expired. To create one`, [
    `taskmesh tokens add ${name} --role operate --connection-string --to ${file}`,
  ]);
}
