// Converts between the tokens of a token file and those of the log.
import type { Token } from "../../gen/mesh/v1/token.js";
import { grantText, parseGrant } from "./grants.js";
import { parseStoredToken, type StoredToken } from "./token-file.js";

export function tokenMessage({ grants, expiresAt = "", ...rest }: StoredToken): Token {
  return { ...rest, expiresAt, roles: grants.map(grantText) };
}

/** Differs between two entries of a token if one of them was edited. */
export function tokenVersion({ id, name, roles, expiresAt }: Token): string {
  return [id, name, ...roles, expiresAt].join(" ").trimEnd();
}

/** @throws AccessError that names the first invalid field */
export function storedToken({ roles, expiresAt, ...rest }: Token): StoredToken {
  const grants = roles.map((role) => parseGrant(role) ?? { role });
  return parseStoredToken({ ...rest, grants, expiresAt: expiresAt || undefined });
}
