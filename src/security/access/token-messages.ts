// Converts between the tokens of a token file and those of the log.
import type { Token } from "../../gen/mesh/v1/token.js";
import { grantText, parseGrant } from "./grants.js";
import { parseStoredToken, type StoredToken } from "./token-file.js";

export function tokenMessage({ grants, expiresAt = "", ...rest }: StoredToken): Token {
  return { ...rest, expiresAt, roles: grants.map(grantText) };
}

/** The token without what verifies it. */
export function listedToken(token: Token): Token {
  return { ...token, salt: "", hash: "", sessionKey: "" };
}

/** @throws AccessError that names the first invalid field */
export function storedToken({ roles, expiresAt, ...rest }: Token): StoredToken {
  const grants = roles.map((role) => parseGrant(role) ?? { role });
  return parseStoredToken({ ...rest, grants, expiresAt: expiresAt || undefined });
}
