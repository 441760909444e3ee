// Verifies an identity provider's tokens (JWT, RFC 7519) with its public keys, and derives roles from a claim.
import {
  createLocalJWKSet,
  errors,
  type JWTPayload,
  jwtVerify,
  createRemoteJWKSet,
  type JWTVerifyGetKey,
} from "jose";
import type { Config } from "../../platform/config/schema.js";
import { type Grant, grantsErrorOf, parseGrant } from "./grants.js";
import type { Principal } from "./principal.js";
import { AccessError, type FileLog, WatchedFile } from "./secret-files.js";
import { readSmallFile } from "./token-file.js";

/** Only asymmetric algorithms. Anyone who held a shared secret could sign for any caller. */
const ALGORITHMS = [
  "ES256",
  "ES384",
  "ES512",
  "EdDSA",
  "Ed25519",
  "PS256",
  "PS384",
  "PS512",
].concat(["RS256", "RS384", "RS512"]);
const MAX_KEYS_BYTES = 1_048_576;
/** Allowed clock skew between the provider and this node. */
const CLOCK_TOLERANCE_S = 30;
/** Above this limit, the oldest results are evicted and verified again on next use. */
const MAX_CACHED_RESULTS = 10_000;
/** Rejections are cached only briefly, because keys may be fetched or rotated. */
const REJECTION_TTL_MS = 5_000;
const MAX_NAME_LENGTH = 200;
/** Interval at which the provider's keys are refetched and cached tokens are verified again. */
const KEY_REFRESH_INTERVAL_MS = 600_000;

interface VerificationResult {
  readonly principal: Principal;
  /** When the token expires, in milliseconds since the epoch. Infinity for a rejected token. */
  readonly expiresAtMs: number;
  /**
   * When to verify it again. Uses the monotonic clock, because a wrong wall clock may have caused the
   * rejection.
   */
  readonly reverifyAtMs: number;
}

type KeySet = Parameters<typeof jwtVerify>[1];
type Settings = NonNullable<Config["access"]["jwt"]>;

export class JwtVerifier {
  readonly #settings: Settings;
  readonly #keys: () => KeySet;
  readonly #file: WatchedFile<ReturnType<typeof createLocalJWKSet>> | undefined;
  readonly #results = new Map<string, VerificationResult>();
  readonly #refreshTimer: NodeJS.Timeout | undefined;

  /** @throws AccessError if the key file cannot be used */
  constructor(
    settings: Settings,
    log: FileLog | undefined,
    keyRefreshIntervalMs = KEY_REFRESH_INTERVAL_MS,
  ) {
    this.#settings = settings;
    const { keysFile, keysUrl } = settings;
    if (keysFile === undefined) {
      const remoteKeys = new RemoteKeySet(keysUrl ?? "", log);
      this.#keys = () => remoteKeys.find;
      this.#refreshTimer = setInterval(() => {
        void remoteKeys.refresh().then(() => this.#reverifyAll());
      }, keyRefreshIntervalMs).unref();
    } else {
      const file = new WatchedFile({ file: keysFile, read: loadKeySet, log });
      this.#file = file;
      this.#keys = () => file.current;
      let lastKeys = file.current;
      file.onPoll(() => {
        if (file.current === lastKeys) return;
        lastKeys = file.current;
        void this.#reverifyAll();
      });
    }
  }

  /** Verifies a token and caches the result. Returns undefined if a valid result is already cached. */
  verify(token: string, nowMs = Date.now()): Promise<void> | undefined {
    if (isFresh(this.#results.get(token), nowMs)) return undefined;
    return this.#verifyUncached(token).then((result) => {
      this.#results.delete(token);
      this.#results.set(
        token,
        result ??
          rejectedResult("cannot be verified: the identity provider's keys are unavailable"),
      );
      const [oldest = ""] = this.#results.keys();
      if (this.#results.size > MAX_CACHED_RESULTS) this.#results.delete(oldest);
    });
  }

  /** Returns the principal of a token that `verify` has checked, or an unauthenticated one. */
  principalOfToken(token: string, nowMs = Date.now()): Principal {
    const result = this.#results.get(token);
    if (result !== undefined && result.expiresAtMs > nowMs) return result.principal;
    return unauthenticated("has expired");
  }

  /** When a token expires, in milliseconds since the epoch. */
  expiryOf(token: string): number {
    return this.#results.get(token)?.expiresAtMs ?? 0;
  }

  close(): void {
    clearInterval(this.#refreshTimer);
    this.#file?.close();
  }

  /** Verifies cached tokens again, so that removing a key also revokes tokens accepted earlier. */
  async #reverifyAll(): Promise<void> {
    for (const [token, before] of this.#results) {
      if (!isFresh(before, Date.now())) {
        this.#results.delete(token);
        continue;
      }
      const result = await this.#verifyUncached(token);
      // If the keys are temporarily unavailable, keep the previous result.
      if (result !== undefined && this.#results.has(token)) this.#results.set(token, result);
    }
  }

  /** Undefined if the keys are unavailable. */
  async #verifyUncached(token: string): Promise<VerificationResult | undefined> {
    const { issuer, audience } = this.#settings;
    try {
      const { payload } = await jwtVerify(token, this.#keys(), {
        ...{ issuer, audience, algorithms: ALGORITHMS, clockTolerance: CLOCK_TOLERANCE_S },
        requiredClaims: ["sub", "exp"],
      });
      const expiresAtMs = (payload.exp ?? 0) * 1_000;
      return { principal: this.#principalOf(payload), expiresAtMs, reverifyAtMs: Infinity };
    } catch (error) {
      if (!(error instanceof errors.JOSEError)) return undefined;
      return rejectedResult(`is invalid: ${error.message}`);
    }
  }

  #principalOf(payload: JWTPayload): Principal {
    const { sub = "" } = payload;
    const { rolesClaim } = this.#settings;
    const claim = claimAt(payload, rolesClaim);
    if (claim === undefined)
      return unauthenticated(`has no claim "${rolesClaim}": check access.jwt.rolesClaim`);
    const grants = this.#grantsOf(claim);
    const problem = grantsErrorOf(grants);
    if (problem !== undefined) return unauthenticated(`grants no role: its claim ${problem}`);
    // The prefix prevents confusion with a mesh token of the same name.
    return { kind: "granted", name: `jwt:${sub.slice(0, MAX_NAME_LENGTH)}`, grants };
  }

  /** Claim values are either roles, or are mapped to roles by the configuration. */
  #grantsOf(claim: unknown): readonly Grant[] {
    const { roles } = this.#settings;
    const names = typeof claim === "string" ? claim.split(" ") : Array.isArray(claim) ? claim : [];
    const grantsByValue = new Map<unknown, string[]>();
    for (const mapping of roles) {
      const separatorIndex = mapping.lastIndexOf("=");
      const name = mapping.slice(0, separatorIndex);
      grantsByValue.set(name, [
        ...(grantsByValue.get(name) ?? []),
        mapping.slice(separatorIndex + 1),
      ]);
    }
    return (
      names
        .flatMap((name) => (roles.length === 0 ? [String(name)] : (grantsByValue.get(name) ?? [])))
        .flatMap((text) => parseGrant(text) ?? [])
        // Mesh processes authenticate with certificates or a mesh token instead.
        .filter(({ role }) => role !== "mesh")
    );
  }
}

function loadKeySet(file: string): ReturnType<typeof createLocalJWKSet> {
  const text = readSmallFile(
    file,
    MAX_KEYS_BYTES,
    "download it from the identity provider's jwks_uri",
  );
  try {
    return createLocalJWKSet(JSON.parse(text) as Parameters<typeof createLocalJWKSet>[0]);
  } catch {
    throw new AccessError(`${file} is not a valid JSON Web Key Set`);
  }
}

/**
 * The value at a dotted path. A dot may also be part of a name, as in `https://shop.example/roles`. If both readings
 * exist, the nested one wins.
 */
function claimAt(value: unknown, path: string): unknown {
  if (typeof value !== "object" || value === null) return undefined;
  const claims = new Map<string, unknown>(Object.entries(value));
  for (const { index } of path.matchAll(/\./g)) {
    const nested = claimAt(claims.get(path.slice(0, index)), path.slice(index + 1));
    if (nested !== undefined) return nested;
  }
  return claims.get(path);
}

function rejectedResult(reason: string): VerificationResult {
  const reverifyAtMs = performance.now() + REJECTION_TTL_MS;
  return { principal: unauthenticated(reason), expiresAtMs: Infinity, reverifyAtMs };
}

/** Whether a cached result is still valid. */
function isFresh(result: VerificationResult | undefined, nowMs: number): boolean {
  return (
    result !== undefined && result.expiresAtMs > nowMs && result.reverifyAtMs > performance.now()
  );
}

function unauthenticated(reason: string): Principal {
  return { kind: "stranger", reason: `the JWT ${reason}` };
}

// Caches an identity provider's JSON Web Key Set. jose's own cache follows the wall clock and stops serving keys
// when a refresh fails, so only its download is used here.

/** Keys are trusted for this long after the last successful download. */
const MAX_AGE_MS = 3_600_000;
/** Minimum time between downloads that tokens trigger, so that callers cannot flood the provider. */
const COOLDOWN_MS = { afterSuccess: 30_000, afterFailure: 5_000 } as const;

class RemoteKeySet {
  readonly #remote: ReturnType<typeof createRemoteJWKSet>;
  readonly #log: FileLog | undefined;
  #keys: JWTVerifyGetKey | undefined;
  /** Both times are on the monotonic clock. */
  #expiresAtMs = 0;
  #cooldownEndsAtMs = 0;
  #download: Promise<void> | undefined;
  #isFailing = false;

  constructor(url: string, log: FileLog | undefined) {
    this.#remote = createRemoteJWKSet(new URL(url));
    this.#log = log;
  }

  /** Finds the key of a token. Waits for the provider only if the key is not cached. */
  readonly find: JWTVerifyGetKey = async (header, token) => {
    try {
      const cached = this.#unexpiredKeys();
      if (cached !== undefined) return await cached(header, token);
    } catch (error) {
      if (!(error instanceof errors.JWKSNoMatchingKey)) throw error;
    }
    await (performance.now() >= this.#cooldownEndsAtMs ? this.refresh() : this.#download);
    const keys = this.#unexpiredKeys();
    if (keys === undefined) throw new Error("the identity provider's keys are unavailable");
    return keys(header, token);
  };

  /** Downloads the keys, or joins a download in flight. A failure is logged and leaves the cache unchanged. */
  refresh(): Promise<void> {
    this.#download ??= this.#fetch().finally(() => {
      const { afterFailure, afterSuccess } = COOLDOWN_MS;
      this.#cooldownEndsAtMs = performance.now() + (this.#isFailing ? afterFailure : afterSuccess);
      this.#download = undefined;
    });
    return this.#download;
  }

  #unexpiredKeys(): JWTVerifyGetKey | undefined {
    return performance.now() < this.#expiresAtMs ? this.#keys : undefined;
  }

  async #fetch(): Promise<void> {
    try {
      await this.#remote.reload();
      this.#keys = createLocalJWKSet(this.#remote.jwks() ?? { keys: [] });
      this.#expiresAtMs = performance.now() + MAX_AGE_MS;
      if (this.#isFailing) this.#log?.info("access.jwt.keysUrl is available again");
      this.#isFailing = false;
    } catch (error) {
      if (this.#isFailing) return;
      this.#isFailing = true;
      const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
      const minutes = Math.ceil((this.#expiresAtMs - performance.now()) / 60_000);
      const effect =
        minutes > 0 ? `the cached keys expire in ${minutes} min` : "new JWTs are rejected";
      this.#log?.warn(`cannot fetch access.jwt.keysUrl (${String(cause)}); ${effect}`);
    }
  }
}
