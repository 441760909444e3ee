// `taskmesh init`: validates its arguments, and writes the files for machines or for Kubernetes.
import { existsSync } from "node:fs";
import { isIP } from "node:net";
import path from "node:path";
import type { Command } from "commander";
import { isLoopback, isWildcard } from "../../contract/input/host-port.js";
import { shownValue } from "../../contract/input/secret-text.js";
import type { ListTokensResponse } from "../../gen/mesh/v1/token.js";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import { incompleteConfigSchema } from "../../platform/config/schema.js";
import { ExitError, usageError } from "../../tooling/exit.js";
import { CliCommand } from "../context.js";
import {
  printInstructions,
  printPodRotation,
  printRelease,
  printRotation,
} from "./instructions.js";
import type { Image } from "./kubernetes.js";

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
  const { out: directory, mesh, redis: redisUrl, replicas, newAdmin = false } = options;
  if (!NAMESPACE.test(namespace)) {
    throw usageError(
      `--kubernetes ${shownValue(namespace)}: expected a namespace, of at most 63 characters from a-z, 0-9 and -`,
    );
  }
  if (replicas === 2) throw usageError("a mesh of two pods stops if either fails: use 1, 3 or 5");
  const image = options.image === undefined ? undefined : parseImage(options.image);
  const { writeRelease } = await import("./kubernetes.js");
  const meshTokens = options.refresh ? await runningMeshTokens(directory) : undefined;
  const request = { directory, namespace, image, replicas, mesh, redisUrl, newAdmin, meshTokens };
  printRelease(await writeRelease(request));
  if (newAdmin) printPodRotation(namespace, directory);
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
