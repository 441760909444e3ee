// Brings the token changes that were made on the machines into the admin folder, whose file `init` hands out. Otherwise
// copying the folders would undo them. The mesh's tokens at the previous merge show which side has changed an entry.
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { z } from "zod";
import type { ListTokensResponse } from "../../gen/mesh/v1/token.js";
import {
  isMeshToken,
  parseFile,
  readTokenFile,
  type StoredToken,
  updateTokenFile,
} from "../../security/access/token-file.js";
import { storedToken, tokenMessage, tokenVersion } from "../../security/access/token-messages.js";
import { TOKENS_FILE, updateSecretFile } from "./machine-config.js";

/** By ID: a token's version when the mesh last reported it, or else when `init` first handed it out. */
const BASE_FILE = "tokens.base.json";
const baseFile = z.record(z.string(), z.string());

/**
 * @param mesh undefined if the mesh is not known to be running
 * @param handedOut a token file that an earlier release of `init` wrote, which serves as the base if there is none
 */
export function mergeTokens(
  admin: string,
  mesh: ListTokensResponse | undefined,
  handedOut: string | undefined,
): void {
  const file = path.join(admin, TOKENS_FILE);
  const base = readBase(path.join(admin, BASE_FILE), handedOut);
  if (mesh !== undefined) updateTokenFile(file, (own) => merged(own, mesh, base));
  const own = readTokenFile(file);
  const reported = new Set(mesh?.tokens.map(tokenVersion));
  for (const token of own) {
    const version = versionOf(token);
    if (!base.has(token.id) || reported.has(version)) base.set(token.id, version);
  }
  updateSecretFile(
    path.join(admin, BASE_FILE),
    `${JSON.stringify(Object.fromEntries(base), null, 2)}\n`,
  );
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
    const isNameTaken = [...byId.values()].some(
      ({ id, name }) => name === token.name && id !== token.id,
    );
    const isChangedThere = versionOf(token) !== base.get(token.id);
    if (isChangedThere && isUnchangedHere && !isNameTaken && !isMeshToken(token))
      byId.set(token.id, token);
  }
  return [...byId.values()];
}

function readBase(file: string, handedOut: string | undefined): Map<string, string> {
  if (existsSync(file))
    return new Map(Object.entries(parseFile(file, readFileSync(file, "utf8"), baseFile)));
  const tokens = handedOut !== undefined && existsSync(handedOut) ? readTokenFile(handedOut) : [];
  return new Map(tokens.map((token) => [token.id, versionOf(token)]));
}

function versionOf(token: StoredToken): string {
  return tokenVersion(tokenMessage(token));
}
