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
import { type Grant, grantsFault, parseGrant } from "./grants.js";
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
const MAX_JUDGED = 10_000;
/** Rejections are cached only briefly, because keys may be fetched or rotated. */
const REJECTED_FOR_MS = 5_000;
const MAX_NAME_LENGTH = 200;
/** Interval at which the provider's keys are refetched and cached tokens are verified again. */
const FETCHED_KEYS_LAST_MS = 600_000;

interface Judged {
  readonly principal: Principal;
  /** When the token expires, in milliseconds since the epoch. Infinity for a rejected token. */
  readonly untilMs: number;
  /**
   * When to verify it again. Uses the monotonic clock, because a wrong wall clock may have caused the
   * rejection.
   */
  readonly againAtMs: number;
}

type KeySet = Parameters<typeof jwtVerify>[1];
type Settings = NonNullable<Config["access"]["jwt"]>;

export class SignedTokens {
  readonly #settings: Settings;
  readonly #keys: () => KeySet;
  readonly #file: WatchedFile<ReturnType<typeof createLocalJWKSet>> | undefined;
  readonly #judged = new Map<string, Judged>();
  readonly #refetch: NodeJS.Timeout | undefined;

  /** @throws AccessError if the key file cannot be used */
  constructor(
    settings: Settings,
    log: FileLog | undefined,
    fetchedKeysLastMs = FETCHED_KEYS_LAST_MS,
  ) {
    this.#settings = settings;
    const { keysFile, keysUrl } = settings;
    if (keysFile === undefined) {
      const fetched = new FetchedKeys(keysUrl ?? "", log);
      this.#keys = () => fetched.find;
      this.#refetch = setInterval(() => {
        void fetched.refresh().then(() => this.#judgeAnew());
      }, fetchedKeysLastMs).unref();
    } else {
      const file = new WatchedFile({ file: keysFile, read: keysIn, log });
      this.#file = file;
      this.#keys = () => file.current;
      let judgedBy = file.current;
      file.onLook(() => {
        if (file.current === judgedBy) return;
        judgedBy = file.current;
        void this.#judgeAnew();
      });
    }
  }

  /** Verifies a token and caches the result. Returns undefined if a valid result is already cached. */
  judge(token: string, nowMs = Date.now()): Promise<void> | undefined {
    if (holds(this.#judged.get(token), nowMs)) return undefined;
    return this.#verify(token).then((judged) => {
      this.#judged.delete(token);
      this.#judged.set(
        token,
        judged ?? refused("cannot be verified: the identity provider's keys are unavailable"),
      );
      const [oldest = ""] = this.#judged.keys();
      if (this.#judged.size > MAX_JUDGED) this.#judged.delete(oldest);
    });
  }

  /** Returns the principal of a token that `judge` has checked, or an unauthenticated one. */
  holderOf(token: string, nowMs = Date.now()): Principal {
    const judged = this.#judged.get(token);
    if (judged !== undefined && judged.untilMs > nowMs) return judged.principal;
    return stranger("has expired");
  }

  /** When a token expires, in milliseconds since the epoch. */
  endOf(token: string): number {
    return this.#judged.get(token)?.untilMs ?? 0;
  }

  close(): void {
    clearInterval(this.#refetch);
    this.#file?.close();
  }

  /** Verifies cached tokens again, so that removing a key also revokes tokens accepted earlier. */
  async #judgeAnew(): Promise<void> {
    for (const [token, before] of this.#judged) {
      if (!holds(before, Date.now())) {
        this.#judged.delete(token);
        continue;
      }
      const judged = await this.#verify(token);
      // If the keys are temporarily unavailable, keep the previous result.
      if (judged !== undefined && this.#judged.has(token)) this.#judged.set(token, judged);
    }
  }

  /** Undefined if the keys are unavailable. */
  async #verify(token: string): Promise<Judged | undefined> {
    const { issuer, audience } = this.#settings;
    try {
      const { payload } = await jwtVerify(token, this.#keys(), {
        ...{ issuer, audience, algorithms: ALGORITHMS, clockTolerance: CLOCK_TOLERANCE_S },
        requiredClaims: ["sub", "exp"],
      });
      const untilMs = (payload.exp ?? 0) * 1_000;
      return { principal: this.#principalOf(payload), untilMs, againAtMs: Infinity };
    } catch (error) {
      if (!(error instanceof errors.JOSEError)) return undefined;
      return refused(`is invalid: ${error.message}`);
    }
  }

  #principalOf(payload: JWTPayload): Principal {
    const { sub = "" } = payload;
    const { rolesClaim } = this.#settings;
    const claim = claimAt(payload, rolesClaim);
    if (claim === undefined)
      return stranger(`has no claim "${rolesClaim}": check access.jwt.rolesClaim`);
    const grants = this.#grantsIn(claim);
    const fault = grantsFault(grants);
    if (fault !== undefined) return stranger(`grants no role: its claim ${fault}`);
    // The prefix prevents confusion with a mesh token of the same name.
    return { kind: "granted", name: `jwt:${sub.slice(0, MAX_NAME_LENGTH)}`, grants };
  }

  /** Claim values are either roles, or are mapped to roles by the configuration. */
  #grantsIn(said: unknown): readonly Grant[] {
    const { roles } = this.#settings;
    const names = typeof said === "string" ? said.split(" ") : Array.isArray(said) ? said : [];
    const known = new Map<unknown, string[]>();
    for (const one of roles) {
      const at = one.lastIndexOf("=");
      const name = one.slice(0, at);
      known.set(name, [...(known.get(name) ?? []), one.slice(at + 1)]);
    }
    return (
      names
        .flatMap((name) => (roles.length === 0 ? [String(name)] : (known.get(name) ?? [])))
        .flatMap((text) => parseGrant(text) ?? [])
        // Mesh processes authenticate with certificates or a mesh token instead.
        .filter(({ role }) => role !== "mesh")
    );
  }
}

function keysIn(file: string): ReturnType<typeof createLocalJWKSet> {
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

function refused(why: string): Judged {
  const againAtMs = performance.now() + REJECTED_FOR_MS;
  return { principal: stranger(why), untilMs: Infinity, againAtMs };
}

/** Whether a cached result is still valid. */
function holds(judged: Judged | undefined, nowMs: number): boolean {
  return judged !== undefined && judged.untilMs > nowMs && judged.againAtMs > performance.now();
}

function stranger(why: string): Principal {
  return { kind: "stranger", reason: `the JWT ${why}` };
}

// Caches an identity provider's JSON Web Key Set. jose's own cache follows the wall clock and stops serving keys
// when a refresh fails, so only its download is used here.

/** Keys are trusted for this long after the last successful download. */
const MAX_AGE_MS = 3_600_000;
/** Minimum time between downloads that tokens trigger, so that callers cannot flood the provider. */
const COOLDOWN_MS = { afterSuccess: 30_000, afterFailure: 5_000 } as const;

class FetchedKeys {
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
      const cached = this.#unexpired();
      if (cached !== undefined) return await cached(header, token);
    } catch (error) {
      if (!(error instanceof errors.JWKSNoMatchingKey)) throw error;
    }
    await (performance.now() >= this.#cooldownEndsAtMs ? this.refresh() : this.#download);
    const keys = this.#unexpired();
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

  #unexpired(): JWTVerifyGetKey | undefined {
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
