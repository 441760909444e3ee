// The directory that `taskmesh init` maintains: a folder for the administrator, one for applications, and one for
// each machine. A folder appears whole or not at all, so an interrupted run can be repeated.
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import path from "node:path";
import { CONFIG_FILE, loadConfig } from "../../platform/config/load.js";
import type { Config } from "../../platform/config/schema.js";
import { toHostPort } from "../../platform/redis/endpoint.js";
import { newToken } from "../../security/access/access-token.js";
import { updateTokenFile } from "../../security/access/token-file.js";
import { CertificateFolder } from "../../security/tls/certificate-folder.js";
import { DEFAULT_DAYS, LOCAL_HOSTS } from "../commands/security/certs.js";
import { usageError } from "../exit.js";
import {
  CERTS_FOLDER,
  groupSettings,
  type Machine,
  ownSettings,
  sharedConfig,
  TOKENS_FILE,
  withSettings,
} from "./machine-config.js";

const UNIT_FILE = "taskmesh.service";
const MACHINE_FOLDER = /^n\d+$/;
const OWNER_ONLY = { mode: 0o600 };

export interface DeploymentRequest {
  readonly directory: string;
  /** All machines that the mesh should have. */
  readonly hosts: readonly string[];
  readonly mesh: string | undefined;
  readonly redisUrl: string | undefined;
  /** Whether existing folders get the administrator's current certificates and tokens file. */
  readonly refresh: boolean;
}

export interface MachineFolder extends Machine {
  readonly folder: string;
  readonly config: Config;
}

export interface Deployment {
  readonly admin: string;
  readonly application: string;
  readonly machines: readonly (MachineFolder & { readonly isNew: boolean })[];
  /** Machines that have a folder, but are no longer listed. */
  readonly retired: readonly MachineFolder[];
}

/** Creates the folders that are missing, and updates the list of machines in the others. */
export async function writeDeployment(request: DeploymentRequest): Promise<Deployment> {
  const { directory, hosts } = request;
  const admin = path.join(directory, "admin");
  const existing = readMachines(directory);
  // A new machine gets the settings of an existing one, including any that the operator has changed.
  const model = existing.find(({ host }) => hosts.includes(host));
  requireSameMesh(request, existing, model);
  if (existing.length === 0) {
    await createFolder(admin, (folder) => writeAdmin(folder, request.mesh ?? "taskmesh"));
  }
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
      : readFileSync(path.join(model.folder, CONFIG_FILE), "utf8");

  const machines: Deployment["machines"][number][] = [];
  for (const host of hosts) {
    const known = existing.find((machine) => machine.host === host);
    const id = known?.id ?? nextId(authority);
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
    if (request.refresh) copyMachineCredentials(admin, folder, id);
    machines.push({ id, host, folder, config: configIn(folder), isNew: known === undefined });
  }
  const contact = model ?? machines[0];
  updateConfig(admin, {
    "gateway.host": contact?.host,
    "gateway.port": contact?.config.gateway.port,
  });

  const application = path.join(directory, "application");
  await createFolder(application, (folder) => copyApplicationCredentials(admin, folder));
  if (request.refresh) copyApplicationCredentials(admin, application);
  const retired = existing.filter(({ host }) => !hosts.includes(host));
  return { admin, application, machines, retired };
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
  { directory, mesh, redisUrl }: DeploymentRequest,
  existing: readonly MachineFolder[],
  model: MachineFolder | undefined,
): void {
  const reject = (problem: string): never => {
    throw usageError(`${directory} ${problem}, or choose another --out for a new mesh`);
  };
  if (model === undefined) {
    const hosts = existing.map(({ host }) => host).join(" ");
    if (hosts !== "") reject(`holds a mesh on ${hosts}: also list the machines that stay`);
    // The passwords are only in the machines' folders.
    if (existsSync(path.join(directory, "application"))) {
      reject("has no machine folders: copy them back from the machines");
    }
    return;
  }
  if (!existsSync(path.join(directory, "admin"))) reject("has no admin folder: restore it");
  const { config } = model;
  if (mesh !== undefined && mesh !== config.mesh) reject(`holds mesh ${config.mesh}: omit --mesh`);
  if (redisUrl !== undefined && redisUrl !== config.redis.url) {
    reject("holds a mesh with another Redis: omit --redis");
  }
}

/** An ID is never reused, so a replaced machine that returns cannot conflict with its replacement. */
function nextId(authority: CertificateFolder): string {
  const ids = authority.list().map(({ identity }) => identity.name);
  const numbers = ids.filter((id) => MACHINE_FOLDER.test(id)).map((id) => Number(id.slice(1)));
  return `n${Math.max(0, ...numbers) + 1}`;
}

async function writeAdmin(folder: string, mesh: string): Promise<void> {
  const authority = new CertificateFolder(path.join(folder, CERTS_FOLDER), mesh);
  await authority.init();
  await authority.issue({ mesh, role: "client", name: "client" }, [], DEFAULT_DAYS);
  for (const [name, role] of [
    ["admin", "admin"],
    ["application", "operate"],
  ] as const) {
    const { token, record } = newToken();
    writeFileSync(path.join(folder, `${name}.token`), `${token}\n`, OWNER_ONLY);
    const entry = { name, ...record, grants: [{ role }], createdAt: new Date().toISOString() };
    updateTokenFile(path.join(folder, TOKENS_FILE), (tokens) => [...tokens, entry]);
  }
  const settings = { mesh, "tls.folder": CERTS_FOLDER, "access.tokensFile": TOKENS_FILE };
  writeFileSync(path.join(folder, CONFIG_FILE), withSettings("{}\n", settings), OWNER_ONLY);
}

function copyMachineCredentials(admin: string, folder: string, id: string): void {
  copyCertificate(admin, folder, `node-${id}`);
  copyCertificate(admin, folder, `gateway-${id}`, "gateway");
  copyFileSync(path.join(admin, TOKENS_FILE), path.join(folder, TOKENS_FILE));
}

function copyApplicationCredentials(admin: string, folder: string): void {
  copyCertificate(admin, folder, "client");
  copyFileSync(path.join(admin, "application.token"), path.join(folder, "application.token"));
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
async function createFolder(
  folder: string,
  fill: (target: string) => Promise<void> | void,
): Promise<void> {
  if (existsSync(folder)) return;
  const target = `${folder}.incomplete`;
  rmSync(target, { recursive: true, force: true });
  mkdirSync(target, { recursive: true, mode: 0o700 });
  // Every folder holds secrets.
  writeFileSync(path.join(target, ".gitignore"), "*\n");
  await fill(target);
  renameSync(target, folder);
}

function configIn(folder: string): Config {
  return loadConfig({ file: path.join(folder, CONFIG_FILE), env: {} }).config;
}

function updateConfig(folder: string, settings: Readonly<Record<string, unknown>>): void {
  const file = path.join(folder, CONFIG_FILE);
  const text = readFileSync(file, "utf8");
  const updated = withSettings(text, settings);
  if (updated === text) return;
  writeFileSync(`${file}.new`, updated, OWNER_ONLY);
  renameSync(`${file}.new`, file);
}
