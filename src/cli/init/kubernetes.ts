// The directory that `taskmesh init --kubernetes` maintains. It has the folders of the administrator and the
// applications, and values for the Helm chart in place of the machines' folders.
import { existsSync, readdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { z } from "zod";
import { CONNECTION_STRING_VARIABLE } from "../../contract/input/connection-string.js";
import { joinHostPort } from "../../contract/input/host-port.js";
import type { ListTokensResponse } from "../../gen/mesh/v1/token.js";
import { parseFile, readTokenFile } from "../../security/access/token-file.js";
import { CertificateFolder } from "../../security/tls/certificate-folder.js";
import { usageError } from "../../tooling/exit.js";
import { DEFAULT_DAYS, LOCAL_HOSTS } from "../commands/security/certs.js";
import { NODES_FILE } from "../connect/mesh-addresses.js";
import { addToken, writeAdmin, writeReplacement } from "./admin-folder.js";
import { newestValid } from "./application-folder.js";
import { createFolder, updateApplicationFolder } from "./deployment.js";
import {
  CERTS_FOLDER,
  CONNECTION_STRING_FILE,
  newPassword,
  OWNER_ONLY,
  productionSettings,
  TOKENS_FILE,
  readText,
  updateSecretFile,
  withSettings,
} from "./machine-config.js";
import { mergeTokens } from "./token-merge.js";

/** Leaves room for the suffixes of the chart's resources, whose names can have 63 characters. */
const RESOURCE_NAME = /^[a-z]([a-z\d-]{0,38}[a-z\d])?$/;
const POD_CERTIFICATE = /^(ca\.crt|(gateway|node-[\w-]+)\.(crt|key))$/;
const MONITOR = "prometheus";

const texts = z.record(z.string(), z.string());
const valuesFile = z.object({
  fullnameOverride: z.string(),
  namespaceOverride: z.string(),
  replicas: z.int(),
});
const secretsFile = z.object({
  redis: z.object({ url: z.string().optional() }).optional(),
  secrets: z.object({ files: texts.optional() }).optional(),
});

export interface Image {
  readonly repository: string;
  readonly tag: string;
  readonly digest: string;
}

/** What is undefined stays as it is in an existing mesh. */
export interface ReleaseRequest {
  readonly directory: string;
  readonly namespace: string;
  readonly image: Image | undefined;
  readonly replicas: number | undefined;
  readonly mesh: string | undefined;
  readonly redisUrl: string | undefined;
  /** Whether to replace a lost admin folder. */
  readonly newAdmin?: boolean;
  readonly meshTokens?: ListTokensResponse | undefined;
}

export interface Release {
  /** Of the Helm release, the StatefulSet and the mesh. */
  readonly name: string;
  readonly namespace: string;
  readonly valuesFile: string;
  readonly secretsFile: string;
  readonly admin: string;
  readonly application: string;
  readonly hasToken: boolean;
  readonly hasMonitoringToken: boolean;
}

/** Creates what is missing, and derives the secrets from the admin folder again. */
export async function writeRelease(request: ReleaseRequest): Promise<Release> {
  const { directory, namespace, image } = request;
  const admin = path.join(directory, "admin");
  const folder = path.join(directory, "kubernetes");
  const files = {
    valuesFile: path.join(folder, "values.json"),
    secretsFile: path.join(folder, "secrets.json"),
  };
  if (existsSync(folder)) requireSameRelease(request, files);
  else await createRelease(request, admin, folder);
  const values = readJson(files.valuesFile, valuesFile);
  const { fullnameOverride: name } = values;
  const replicas = request.replicas ?? values.replicas;
  const { files: oldFiles = {} } = readJson(files.secretsFile, secretsFile).secrets ?? {};
  // The folder is missing only with `newAdmin`.
  await createFolder(admin, (target) => replaceAdmin(target, name, oldFiles));

  const pods = Array.from({ length: replicas }, (_, ordinal) => `${name}-${ordinal}`);
  const domain = `${name}-headless.${namespace}.svc`;
  await issueMissingCertificates(admin, { name, namespace, domain, pods });
  const { grpcPort } = productionSettings().common.nodes;
  const nodes = pods.map((pod) => joinHostPort(`${pod}.${domain}`, grpcPort));
  updateSecretFile(path.join(admin, NODES_FILE), `${nodes.join("\n")}\n`);
  mergeTokens(admin, request.meshTokens, undefined);
  const { application, hasToken } = await updateApplicationFolder({ ...request, refresh: true });

  const connectionFile = path.join(application, CONNECTION_STRING_FILE);
  const monitoring = monitoringFiles(admin);
  updateJson(files.secretsFile, {
    "secrets.files": { ...oldFiles, ...podFiles(admin) },
    "secrets.connection": hasToken
      ? { [CONNECTION_STRING_VARIABLE]: readText(connectionFile).trim() }
      : {},
    "secrets.monitoring": monitoring,
  });
  updateJson(files.valuesFile, { replicas, ...(image && { image }) });
  return {
    name,
    namespace,
    ...files,
    admin,
    application,
    hasToken,
    hasMonitoringToken: "token" in monitoring,
  };
}

async function createRelease(
  { directory, namespace, image, mesh = "taskmesh", redisUrl, newAdmin = false }: ReleaseRequest,
  admin: string,
  folder: string,
): Promise<void> {
  if (newAdmin || existsSync(path.join(directory, "application"))) {
    throw usageError(
      `${directory} has no kubernetes folder: recover it with helm get values, or choose another --out for a new mesh`,
    );
  }
  if (image === undefined)
    throw usageError("a new mesh requires --image: build the Dockerfile, and push it");
  if (!RESOURCE_NAME.test(mesh)) {
    throw usageError(
      `--mesh ${mesh}: on Kubernetes, use at most 40 characters, starting with a letter and not ending with -`,
    );
  }
  await createFolder(admin, async (target) => {
    await writeAdmin(target, mesh);
    addToken(target, MONITOR, [{ role: "monitor" }]);
  });
  const passwords = {
    TASKMESH_REDIS_PASSWORD: newPassword(),
    TASKMESH_REDIS_SENTINEL_PASSWORD: newPassword(),
  };
  const contents = {
    "values.json": {
      ...{ fullnameOverride: mesh, namespaceOverride: namespace, image, replicas: 3 },
      "config.mesh": mesh,
    },
    "secrets.json":
      redisUrl === undefined ? { "secrets.redis": passwords } : { "redis.url": redisUrl },
  };
  await createFolder(folder, (target) => {
    for (const [file, settings] of Object.entries(contents))
      writeFileSync(path.join(target, file), withSettings("{}\n", settings), OWNER_ONLY);
  });
}

async function replaceAdmin(
  folder: string,
  mesh: string,
  files: Readonly<Record<string, string>>,
): Promise<void> {
  const { [TOKENS_FILE]: tokensText } = files;
  if (tokensText === undefined)
    throw usageError("secrets.json has no secrets.files: recover it with helm get values");
  const tokensFile = path.join(folder, TOKENS_FILE);
  writeFileSync(tokensFile, tokensText, OWNER_ONLY);
  const tokens = readTokenFile(tokensFile).filter(({ name }) => name !== MONITOR);
  const certificates = Object.entries(files).filter(([name]) => POD_CERTIFICATE.test(name));
  await writeReplacement(folder, mesh, Object.fromEntries(certificates), tokens);
  addToken(folder, MONITOR, [{ role: "monitor" }]);
}

function requireSameRelease(
  { directory, namespace, mesh, redisUrl, newAdmin = false }: ReleaseRequest,
  files: Pick<Release, "valuesFile" | "secretsFile">,
): void {
  const reject = (problem: string): never => {
    throw usageError(`${directory} ${problem}, or choose another --out for a new mesh`);
  };
  const { fullnameOverride: name, namespaceOverride } = readJson(files.valuesFile, valuesFile);
  const hasAdmin = existsSync(path.join(directory, "admin"));
  if (!hasAdmin && !newAdmin)
    reject("has no admin folder: restore it, add --new-admin to create a new CA and admin token");
  if (hasAdmin && newAdmin) reject("has an admin folder: use --refresh instead of --new-admin");
  if (namespace !== namespaceOverride)
    reject(`holds a mesh in the namespace ${namespaceOverride}: pass that to --kubernetes`);
  if (mesh !== undefined && mesh !== name) reject(`holds mesh ${name}: omit --mesh`);
  if (redisUrl !== undefined && redisUrl !== readJson(files.secretsFile, secretsFile).redis?.url)
    reject("holds a mesh with another Redis: omit --redis");
}

interface Names {
  readonly name: string;
  readonly namespace: string;
  /** Of the pods' host names. */
  readonly domain: string;
  readonly pods: readonly string[];
}

/** The pods share one gateway certificate, because a Service leads to any of them. */
async function issueMissingCertificates(
  admin: string,
  { name: mesh, namespace, domain, pods }: Names,
): Promise<void> {
  const authority = new CertificateFolder(path.join(admin, CERTS_FOLDER), mesh);
  const service = `${mesh}.${namespace}`;
  const hostsWith = (ownHost: string): string[] => [
    ...[ownHost, `${service}.svc`].flatMap((host) => [host, `${host}.cluster.local`]),
    ...[service, mesh, ...LOCAL_HOSTS],
  ];
  const wanted = [
    ...pods.map((pod) => ["node", pod, hostsWith(`${pod}.${domain}`)] as const),
    ["gateway", "gateway", hostsWith(`*.${domain}`)] as const,
    ["client", MONITOR, []] as const,
  ];
  const issued = authority.list().map(({ identity }) => identity);
  for (const [role, name, hosts] of wanted) {
    if (!issued.some((one) => one.role === role && one.name === name))
      await authority.issue({ mesh, role, name }, hosts, DEFAULT_DAYS);
  }
}

/** It includes former pods, which may still be running while the mesh shrinks. */
function podFiles(admin: string): Record<string, string> {
  const certs = path.join(admin, CERTS_FOLDER);
  const names = readdirSync(certs).filter((file) => POD_CERTIFICATE.test(file));
  const files = [...names.map((name) => path.join(certs, name)), path.join(admin, TOKENS_FILE)];
  return Object.fromEntries(files.map((file) => [path.basename(file), readText(file)]));
}

/** Empty if the token is no longer valid. */
function monitoringFiles(admin: string): Record<string, string> {
  const tokenFile = path.join(admin, `${MONITOR}.token`);
  const token = existsSync(tokenFile) ? readText(tokenFile).trim() : undefined;
  const accepted = readTokenFile(path.join(admin, TOKENS_FILE));
  if (token === undefined || newestValid([token], accepted) === undefined) return {};
  const certificate = path.join(admin, CERTS_FOLDER, `client-${MONITOR}`);
  return {
    "ca.crt": readText(path.join(admin, CERTS_FOLDER, "ca.crt")),
    "tls.crt": readText(`${certificate}.crt`),
    "tls.key": readText(`${certificate}.key`),
    token,
  };
}

function readJson<T>(file: string, schema: z.ZodType<T>): T {
  return parseFile(file, readText(file), schema);
}

function updateJson(file: string, settings: Readonly<Record<string, unknown>>): void {
  updateSecretFile(file, withSettings(readText(file), settings));
}
