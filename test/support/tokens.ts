// Creates a mesh's tokens in a temporary folder, as `taskmesh tokens` does.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { newToken } from "../../src/security/access/access-token.js";
import { type Grant, parseGrant } from "../../src/security/access/grants.js";
import { updateTokenFile } from "../../src/security/access/token-file.js";
import { withTokenHeader } from "../../src/security/access/token-header.js";
import type { Fetch } from "../../src/security/tls/gateway-fetch.js";

export class TestTokens {
  readonly #folder = mkdtempSync(path.join(tmpdir(), "taskmesh-tokens-"));
  readonly file = path.join(this.#folder, "tokens.json");
  /** The token of the nodes and the gateway. */
  readonly meshFile = path.join(this.#folder, "mesh.token");
  /** A token with every right except those of nodes. */
  readonly admin: string;

  constructor() {
    writeFileSync(this.meshFile, this.add("mesh", "mesh"));
    this.admin = this.add("admin", "admin");
  }

  /**
   * Creates a token.
   * @param roles such as `read` or `submit:mail,reports`
   */
  add(name: string, ...roles: readonly string[]): string {
    return this.addUntil(name, undefined, ...roles);
  }

  /**
   * Like `add`, with an expiry.
   * @param expiresAt ISO 8601
   */
  addUntil(name: string, expiresAt: string | undefined, ...roles: readonly string[]): string {
    const { token, record } = newToken();
    const grants = roles.map(grantFrom);
    const createdAt = new Date().toISOString();
    const stored = { name, ...record, grants, createdAt, ...(expiresAt && { expiresAt }) };
    updateTokenFile(this.file, (tokens) => [...tokens, stored]);
    return token;
  }

  /** The `access` section for a mesh that uses these tokens. */
  get access(): Readonly<Record<string, unknown>> {
    return { tokensFile: this.file, meshTokenFile: this.meshFile };
  }

  /** Calls a gateway as `admin`. */
  fetch(baseFetch: Fetch = fetch): Fetch {
    return withTokenHeader(baseFetch, () => Promise.resolve(this.admin));
  }

  drop(name: string): void {
    updateTokenFile(this.file, (tokens) => tokens.filter((one) => one.name !== name));
  }

  remove(): void {
    // A node's write to the folder may still be in flight.
    rmSync(this.#folder, { recursive: true, force: true, maxRetries: 3 });
  }
}

function grantFrom(text: string): Grant {
  const grant = parseGrant(text);
  if (grant === undefined) throw new Error(`${text} names no role`);
  return grant;
}
