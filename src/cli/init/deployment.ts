// The directory that `taskmesh init` maintains: a folder for the administrator, one for applications, and one for
// each machine. A folder appears whole or not at all, so an interrupted run can be repeated.
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import path from "node:path";
import type { ListTokensResponse } from "../../gen/mesh/v1/token.js";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import type { Config } from "../../platform/config/schema.js";
import { toHostPort } from "../../platform/redis/endpoint.js";
import { CertificateFolder } from "../../security/tls/certificate-folder.js";
import { DEFAULT_DAYS, LOCAL_HOSTS } from "../commands/security/certs.js";
import { advertisedAddress, NODES_FILE } from "../connect/mesh-addresses.js";
import { usageError } from "../../tooling/exit.js";
import { replaceAdmin, writeAdmin } from "./admin-folder.js";
import { updateApplicationSecrets } from "./application-folder.js";
import {
  CERTS_FOLDER,
  groupSettings,
  type MachineFolder,
  OWNER_ONLY,
  ownSettings,
  readText,
  sharedConfig,
  TOKENS_FILE,
  updateSecretFile,
  withSettings,
} from "./machine-config.js";
import { mergeTokens } from "./token-merge.js";

const UNIT_FILE = "taskmesh.service";
const MACHINE_FOLDER = /^n\d+$/;

export interface DeploymentRequest {
  readonly directory: string;
  /** All machines that the mesh should have. */
  readonly hosts: readonly string[];
  readonly mesh: string | undefined;
  readonly redisUrl: string | undefined;
  /** Whether existing folders get the administrator's current certificates and tokens file. */
  readonly refresh: boolean;
  /** Whether to replace a lost admin folder, which implies `refresh`. */
  readonly newAdmin?: boolean;
  /** Set if the mesh is running and has responded. */
  readonly meshTokens?: ListTokensResponse | undefined;
}

export interface Deployment {
  readonly admin: string;
  readonly application: string;
  /** Whether the application folder has a valid token and connection string. */
  readonly hasToken: boolean;
  readonly machines: readonly (MachineFolder & { readonly isNew: boolean })[];
  /** Machines that have a folder, but are no longer listed. */
  readonly retired: readonly MachineFolder[];
}

/** Creates the folders that are missing, and updates the list of machines in the others. */
export async function writeDeployment(request: DeploymentRequest): Promise<Deployment> {
  const { directory, hosts, newAdmin = false } = request;
  const refresh = request.refresh || newAdmin;
  const admin = path.join(directory, "admin");
  const existing = readMachines(directory);
  // A new machine gets the settings of an existing one, including any that the operator has changed.
  const model = existing.find(({ host }) => hosts.includes(host));
  const retired = existing.filter(({ host }) => !hosts.includes(host));
  requireSameMesh(request, existing, model);
  await createFolder(admin, (folder) => {
    if (model === undefined) return writeAdmin(folder, request.mesh ?? "taskmesh");
    const survivors = existing.filter((machine) => !retired.includes(machine));
    return replaceAdmin(folder, model.config.mesh, survivors, retired);
  });
  mergeTokens(admin, request.meshTokens, model && path.join(model.folder, TOKENS_FILE));
  const { mesh } = configIn(admin);
  const authority = new CertificateFolder(path.join(admin, CERTS_FOLDER), mesh);
  const hasOwnRedis = model?.config.redis.supervised ?? request.redisUrl === undefined;
  const group = groupSettings(
    hosts,
    hasOwnRedis,
    model?.config.redis.sentinels.map(toHostPort)[0]?.port,
  );
  const shared =
    model === undefined
      ? sharedConfig(mesh, hosts.length, request.redisUrl)
      : readText(path.join(model.folder, CONFIG_FILE));

  const machines: Deployment["machines"][number][] = [];
  for (const host of hosts) {
    const known = existing.find((machine) => machine.host === host);
    const id = known?.id ?? nextId(authority, model?.config.nodes.count ?? 0);
    const folder = known?.folder ?? path.join(directory, id);
    await createFolder(folder, async (target) => {
      for (const role of ["node", "gateway"] as const) {
        await authority.issue({ mesh, role, name: id }, [host, ...LOCAL_HOSTS], DEFAULT_DAYS);
      }
      const config = withSettings(shared, { ...ownSettings({ id, host }, hasOwnRedis), ...group });
      writeFileSync(path.join(target, CONFIG_FILE), config, OWNER_ONLY);
      copyFileSync(new URL(UNIT_FILE, import.meta.url), path.join(target, UNIT_FILE));
      copyMachineCredentials(admin, target, id);
    });
    updateConfig(folder, group);
    if (refresh) copyMachineCredentials(admin, folder, id);
    machines.push({ id, host, folder, config: configIn(folder), isNew: known === undefined });
  }
  const contact = model ?? machines[0];
  updateConfig(admin, {
    "gateway.host": contact?.host,
    "gateway.port": contact?.config.gateway.port,
  });
  const nodes = machines.map(({ config }) => advertisedAddress(config));
  updateSecretFile(path.join(admin, NODES_FILE), `${nodes.join("\n")}\n`);

  const { application, hasToken } = await updateApplicationFolder({ ...request, refresh });
  return { admin, application, hasToken, machines, retired };
}

export async function updateApplicationFolder(
  request: Pick<DeploymentRequest, "directory" | "refresh" | "meshTokens">,
): Promise<Pick<Deployment, "application" | "hasToken">> {
  const { directory, refresh } = request;
  const admin = path.join(directory, "admin");
  const application = path.join(directory, "application");
  await createFolder(application, (folder) => copyCertificate(admin, folder, "client"));
  if (refresh) copyCertificate(admin, application, "client");
  const hasToken = updateApplicationSecrets(
    admin,
    application,
    refresh,
    request.meshTokens !== undefined,
  );
  return { application, hasToken };
}

function readMachines(directory: string): MachineFolder[] {
  const names = existsSync(directory) ? readdirSync(directory) : [];
  return names
    .filter((name) => MACHINE_FOLDER.test(name))
    .map((id) => {
      const folder = path.join(directory, id);
      const config = configIn(folder);
      return { id, host: config.nodes.advertise.host ?? config.nodes.host, folder, config };
    });
}

function requireSameMesh(
  { directory, hosts: wantedHosts, mesh, redisUrl, newAdmin = false }: DeploymentRequest,
  existing: readonly MachineFolder[],
  model: MachineFolder | undefined,
): void {
  const reject = (problem: string): never => {
    throw usageError(`${directory} ${problem}, or choose another --out for a new mesh`);
  };
  if (existsSync(path.join(directory, "kubernetes")))
    reject("holds a mesh on Kubernetes: pass --kubernetes instead of hosts");
  if (model === undefined) {
    const hosts = existing.map(({ host }) => host).join(" ");
    if (hosts !== "") reject(`holds a mesh on ${hosts}: also list the machines that stay`);
    // The passwords are only in the machines' folders.
    if (newAdmin || existsSync(path.join(directory, "application"))) {
      reject(
        "has no machine folders: copy them back from the machines, as n1, n2 and so on, without data",
      );
    }
    return;
  }
  const hasAdmin = existsSync(path.join(directory, "admin"));
  if (!hasAdmin && !newAdmin) {
    reject("has no admin folder: restore it, add --new-admin to create a new CA and admin token");
  }
  if (hasAdmin && newAdmin) {
    throw usageError(`${directory} has an admin folder: use --refresh instead of --new-admin`);
  }
  const { config } = model;
  // It would get the folder of a new machine, with another ID.
  const uncopied = config.redis.sentinels
    .map((sentinel) => toHostPort(sentinel).host)
    .find((host) => wantedHosts.includes(host) && existing.every((one) => one.host !== host));
  if (newAdmin && uncopied !== undefined) {
    throw usageError(
      `${uncopied} belongs to the mesh, but has no folder in ${directory}: copy it back from that machine. If its disk is lost, omit the machine, and add it again afterwards`,
    );
  }
  if (mesh !== undefined && mesh !== config.mesh) reject(`holds mesh ${config.mesh}: omit --mesh`);
  if (redisUrl !== undefined && redisUrl !== config.redis.url) {
    reject("holds a mesh with another Redis: omit --redis");
  }
}

/**
 * An ID is not reused, so a replaced machine that returns cannot conflict with its replacement.
 * @param machineCount the previous size of the mesh. A new admin folder has no certificates of dead machines.
 */
function nextId(authority: CertificateFolder, machineCount: number): string {
  const ids = authority.list().map(({ identity }) => identity.name);
  const numbers = ids.filter((id) => MACHINE_FOLDER.test(id)).map((id) => Number(id.slice(1)));
  return `n${Math.max(machineCount, ...numbers) + 1}`;
}

function copyMachineCredentials(admin: string, folder: string, id: string): void {
  copyCertificate(admin, folder, `node-${id}`);
  copyCertificate(admin, folder, `gateway-${id}`, "gateway");
  copyFileSync(path.join(admin, TOKENS_FILE), path.join(folder, TOKENS_FILE));
}

/** Copies a certificate with its key and the CA's certificate. */
function copyCertificate(admin: string, folder: string, name: string, newName = name): void {
  mkdirSync(path.join(folder, CERTS_FOLDER), { recursive: true });
  const copy = (from: string, to: string): void =>
    copyFileSync(path.join(admin, CERTS_FOLDER, from), path.join(folder, CERTS_FOLDER, to));
  copy("ca.crt", "ca.crt");
  copy(`${name}.key`, `${newName}.key`);
  copy(`${name}.crt`, `${newName}.crt`);
}

/** Does nothing if the folder exists. */
export async function createFolder(
  folder: string,
  fill: (target: string) => Promise<void> | void,
): Promise<void> {
  if (existsSync(folder)) return;
  const target = `${folder}.incomplete`;
  rmSync(target, { recursive: true, force: true });
  mkdirSync(target, { recursive: true, mode: 0o700 });
  // Every folder holds secrets.
  writeFileSync(path.join(target, ".gitignore"), "*\n");
  try {
    await fill(target);
  } catch (error) {
    rmSync(target, { recursive: true });
    throw error;
  }
  renameSync(target, folder);
}

function configIn(folder: string): Config {
  return loadConfig({ file: path.join(folder, CONFIG_FILE), env: {} }).config;
}

function updateConfig(folder: string, settings: Readonly<Record<string, unknown>>): void {
  const file = path.join(folder, CONFIG_FILE);
  updateSecretFile(file, withSettings(readText(file), settings));
}
