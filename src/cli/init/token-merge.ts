// Reconciles the admin folder's tokens, which `init` hands out, with the mesh. Entries that were deleted from the folder
// are revoked. Changes that were made on the machines are taken over, because copying the folders would undo them.
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { z } from "zod";
import type { ListTokensResponse } from "../../gen/mesh/v1/token.js";
import type { LoadedConfig } from "../../platform/config/load.js";
import {
  isMeshToken,
  parseFile,
  readTokenFile,
  type StoredToken,
  updateTokenFile,
} from "../../security/access/token-file.js";
import { storedToken, tokenMessage, tokenVersion } from "../../security/access/token-messages.js";
import { exitCode } from "../../tooling/exit.js";
import { isAdminFolder } from "../connect/mesh-addresses.js";
import type { TokenCallFailure, TokenClient } from "../connect/token-client.js";
import { printError } from "../terminal/output.js";
import { TOKENS_FILE, updateSecretFile } from "./machine-config.js";

/** By ID: a token's version when the mesh last reported it, or else when `init` first handed it out. */
const BASE_FILE = "tokens.base.json";
const baseFile = z.record(z.string(), z.string());
/** In place of a version: only the log has the token, so copying the folders cannot revoke it. */
const LOGGED = "logged";
/** In place of a version: the mesh has revoked the token. */
const REVOKED = "revoked";

/** In an admin folder, remembers the tokens that a command has added to the log, or has revoked. */
export function recordLogged(loaded: LoadedConfig, ids: readonly string[], isAdded: boolean): void {
  if (!isAdminFolder(loaded)) return;
  const admin = path.dirname(loaded.config.access.tokensFile ?? "");
  const base = readBase(admin);
  for (const id of ids) base.set(id, isAdded ? LOGGED : REVOKED);
  writeBase(admin, base);
}

/**
 * Revokes the entries that were deleted from the admin folder, and returns the mesh's tokens afterwards. A failure is
 * reported but not thrown, because a mesh that cannot be reached may need the refreshed certificates.
 */
export async function syncWithMesh(
  admin: string,
  mesh: Pick<TokenClient, "call">,
): Promise<ListTokensResponse | undefined> {
  const listed = await revokeDeleted(admin, mesh);
  if (!("failure" in listed)) return listed;
  printError(
    `the mesh's tokens were not checked (${listed.failure.message}): the files may lack a token that was added on ` +
      "a machine or pod, or hand out one that was revoked there. Distributing them replaces any edits of the machines' files",
  );
  const ids = unrevokedIds(admin);
  if (ids.length > 0) {
    printError(
      `the deleted tokens with the IDs ${ids.join(", ")} are still valid: run this command again once the mesh is reachable`,
    );
    process.exitCode = exitCode.failed;
  }
  return undefined;
}

async function revokeDeleted(
  admin: string,
  mesh: Pick<TokenClient, "call">,
): Promise<ListTokensResponse | TokenCallFailure> {
  const listed = await mesh.call("listTokens", {});
  if ("failure" in listed) return listed;
  const deleted = deletedEntries(admin);
  const tokens = listed.tokens.filter(
    ({ id, roles }) => deleted.has(id) && !roles.includes("mesh"),
  );
  if (tokens.length === 0) return listed;
  const ids = [...new Set(tokens.map(({ id }) => id))];
  const name = [...new Set(tokens.map((token) => token.name))].join(", ");
  const revoked = await mesh.call("revokeToken", { name, ids });
  if ("failure" in revoked) return revoked;
  printError(`revoked the tokens that were deleted from the admin folder: ${name}`);
  const remaining = listed.tokens.filter(({ id }) => !ids.includes(id));
  return { ...listed, tokens: remaining, revokedIds: [...listed.revokedIds, ...ids] };
}

/** The IDs of the deleted entries that stay valid until `revokeDeleted` succeeds. */
function unrevokedIds(admin: string): string[] {
  return [...deletedEntries(admin)].flatMap(([id, version]) => (version === LOGGED ? [id] : []));
}

function deletedEntries(admin: string): ReadonlyMap<string, string> {
  const entries = readBase(admin);
  if (entries.size === 0) return entries;
  for (const { id } of readTokenFile(path.join(admin, TOKENS_FILE))) entries.delete(id);
  return entries;
}

/**
 * @param mesh undefined if the mesh is not known to be running
 * @param handedOut a machine's token file, which serves as the base if the admin folder has none
 */
export function mergeTokens(
  admin: string,
  mesh: ListTokensResponse | undefined,
  handedOut: string | undefined,
): void {
  const file = path.join(admin, TOKENS_FILE);
  const base = readBase(admin);
  const hasVersions = base.values().some((one) => one !== LOGGED && one !== REVOKED);
  if (!hasVersions && handedOut !== undefined && existsSync(handedOut))
    for (const token of readTokenFile(handedOut)) base.set(token.id, versionOf(token));
  if (mesh !== undefined) updateTokenFile(file, (own) => merged(own, mesh, base));
  const own = readTokenFile(file);
  const reported = new Set(mesh?.tokens.map(tokenVersion));
  for (const token of own) {
    const version = versionOf(token);
    if (!base.has(token.id) || reported.has(version)) base.set(token.id, version);
  }
  if (mesh !== undefined) for (const id of unrevokedIds(admin)) base.set(id, REVOKED);
  writeBase(admin, base);
}

function merged(
  own: readonly StoredToken[],
  mesh: ListTokensResponse,
  base: ReadonlyMap<string, string>,
): StoredToken[] {
  const revokedIds = new Set(mesh.revokedIds);
  const byId = new Map(
    own.filter((one) => isMeshToken(one) || !revokedIds.has(one.id)).map((one) => [one.id, one]),
  );
  for (const token of mesh.tokens.map(storedToken)) {
    const current = byId.get(token.id);
    // If both sides have changed an entry, or the admin folder has deleted it, the admin folder wins.
    const isUnchangedHere = (current && versionOf(current)) === base.get(token.id);
    const isNameTaken = byId
      .values()
      .some(({ id, name }) => name === token.name && id !== token.id);
    const isChangedThere = versionOf(token) !== base.get(token.id);
    if (isChangedThere && isUnchangedHere && !isNameTaken && !isMeshToken(token))
      byId.set(token.id, token);
  }
  return [...byId.values()];
}

function readBase(admin: string): Map<string, string> {
  const file = path.join(admin, BASE_FILE);
  if (!existsSync(file)) return new Map();
  return new Map(Object.entries(parseFile(file, readFileSync(file, "utf8"), baseFile)));
}

function writeBase(admin: string, base: ReadonlyMap<string, string>): void {
  const text = JSON.stringify(Object.fromEntries(base), null, 2);
  updateSecretFile(path.join(admin, BASE_FILE), `${text}\n`);
}

function versionOf(token: StoredToken): string {
  return tokenVersion(tokenMessage(token));
}
