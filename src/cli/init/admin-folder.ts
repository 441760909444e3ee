// Writes the administrator's folder: for a new mesh, or from the machines' folders if it was lost.
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { isLoopback } from "../../contract/input/host-port.js";
import { CONFIG_FILE } from "../../platform/config/load.js";
import { newToken } from "../../security/access/access-token.js";
import {
  readTokenFile,
  type StoredToken,
  updateTokenFile,
} from "../../security/access/token-file.js";
import { parseCertificates } from "../../security/tls/certificate-files.js";
import { CertificateFolder } from "../../security/tls/certificate-folder.js";
import { DEFAULT_DAYS } from "../commands/security/certs.js";
import { usageError } from "../../tooling/exit.js";
import {
  CERTS_FOLDER,
  type MachineFolder,
  OWNER_ONLY,
  TOKENS_FILE,
  withSettings,
} from "./machine-config.js";

export async function writeAdmin(folder: string, mesh: string): Promise<void> {
  const authority = new CertificateFolder(path.join(folder, CERTS_FOLDER), mesh);
  await authority.init();
  await writeCredentials(folder, authority, [], []);
}

/**
 * Replaces a lost admin folder. The machines keep their certificates and trust both CAs, so the mesh keeps
 * running while the old CA is rotated out.
 * @param survivors the machines that stay in the mesh
 * @param retired the other machines that have a folder
 */
export async function replaceAdmin(
  folder: string,
  mesh: string,
  survivors: readonly MachineFolder[],
  retired: readonly MachineFolder[],
): Promise<void> {
  for (const { id, folder: copy, config } of [...survivors, ...retired]) {
    const { id: ownId = id } = config.nodes;
    if (ownId !== id) throw usageError(`${copy} is the folder of ${ownId}: rename it`);
  }
  for (const machine of survivors) requireCopyWithoutData(machine);
  const tokens = sharedTokens(survivors);
  const files: Record<string, string> = { "ca.crt": trustedAuthorities(survivors) };
  for (const { id, folder: machine } of [...survivors, ...retired]) {
    for (const extension of ["crt", "key"]) {
      const read = (name: string): string =>
        readFileSync(path.join(machine, CERTS_FOLDER, `${name}.${extension}`), "utf8");
      files[`node-${id}.${extension}`] = read(`node-${id}`);
      files[`gateway-${id}.${extension}`] = read("gateway");
    }
  }
  await writeReplacement(folder, mesh, files, tokens);
}

/**
 * Writes an admin folder with a new CA and admin token, for a mesh that runs with these certificates and tokens.
 * @param certificates the contents of their files, by name
 */
export async function writeReplacement(
  folder: string,
  mesh: string,
  certificates: Readonly<Record<string, string>>,
  tokens: readonly StoredToken[],
): Promise<void> {
  const certs = path.join(folder, CERTS_FOLDER);
  mkdirSync(certs, { mode: 0o700 });
  for (const [name, text] of Object.entries(certificates))
    writeFileSync(path.join(certs, name), text, OWNER_ONLY);
  const authority = new CertificateFolder(certs, mesh);
  await authority.addAuthority();
  const kept = tokens.filter(({ name }) => name !== "admin");
  // The log may hold a token of this name, which an entry in the files would replace.
  await writeCredentials(folder, authority, kept, ["application"]);
}

/** The folder is copied to its machine again, where an outdated log would replace the current one. */
function requireCopyWithoutData({ folder, host, config }: MachineFolder): void {
  const data = path.resolve(folder, config.nodes.dataDir);
  // A machine on a loopback address runs in this folder.
  if (isLoopback(host) || !data.startsWith(path.resolve(folder) + path.sep) || !existsSync(data))
    return;
  throw usageError(
    `${folder} includes the machine's data, which must never be copied back: use a copy without ${path.basename(data)}`,
  );
}

/** Merging different files could restore a revoked token. */
function sharedTokens(machines: readonly MachineFolder[]): readonly StoredToken[] {
  const files = machines.map(({ folder }) => path.join(folder, TOKENS_FILE));
  const missing = files.find((file) => !existsSync(file));
  if (missing !== undefined)
    throw usageError(`${missing} is missing: copy the machine's folder again`);
  const [tokens = [], ...others] = files.map(readTokenFile);
  if (others.every((other) => JSON.stringify(other) === JSON.stringify(tokens))) return tokens;
  throw usageError(`${files.join(", ")} differ: copy the current one over the others`);
}

/** The machines differ if the folder was lost during a rotation. */
function trustedAuthorities(machines: readonly MachineFolder[]): string {
  const certificates = machines.flatMap(({ folder }) => {
    const file = path.join(folder, CERTS_FOLDER, "ca.crt");
    return parseCertificates(readFileSync(file), file).map(String);
  });
  return [...new Set(certificates)].join("");
}

/** @param kept tokens that stay valid */
async function writeCredentials(
  folder: string,
  authority: CertificateFolder,
  kept: readonly StoredToken[],
  reservedNames: readonly string[],
): Promise<void> {
  const { mesh } = authority;
  await authority.issue({ mesh, role: "client", name: "client" }, [], DEFAULT_DAYS);
  updateTokenFile(path.join(folder, TOKENS_FILE), () => kept);
  addToken(folder, "admin", [{ role: "admin" }]);
  // A replacement must not get more access than the token that it replaces.
  const replaced = kept.findLast(({ name }) => /^application(-\d+)?$/.test(name));
  addToken(folder, "application", replaced?.grants ?? [{ role: "operate" }], reservedNames);
  const settings = { mesh, "tls.folder": CERTS_FOLDER, "access.tokensFile": TOKENS_FILE };
  writeFileSync(path.join(folder, CONFIG_FILE), withSettings("{}\n", settings), OWNER_ONLY);
}

/** Adds a token to a new admin folder, and stores it there as `<purpose>.token`. */
export function addToken(
  folder: string,
  purpose: string,
  grants: StoredToken["grants"],
  reservedNames: readonly string[] = [],
): void {
  const { token, record } = newToken();
  writeFileSync(path.join(folder, `${purpose}.token`), `${token}\n`, OWNER_ONLY);
  updateTokenFile(path.join(folder, TOKENS_FILE), (tokens) => {
    const name = unusedName(purpose, [...reservedNames, ...tokens.map((one) => one.name)]);
    return [...tokens, { name, ...record, grants, createdAt: new Date().toISOString() }];
  });
}

function unusedName(base: string, usedNames: readonly string[]): string {
  for (let number = 1; ; number++) {
    const name = number === 1 ? base : `${base}-${number}`;
    if (!usedNames.includes(name)) return name;
  }
}
