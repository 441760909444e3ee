// Tokens of an identity provider (JWT, RFC 7519): who shows one is known by the keys of whoever signed it, and a claim
// says what he may do.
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

/** Signed with a key that nobody else has: one that both sides know could sign for anybody. */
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
/** By which the clocks of provider and node may differ. */
const CLOCK_TOLERANCE_S = 30;
/** Past it those that were judged first are judged again when they come. */
const MAX_JUDGED = 10_000;
/** A refusal may be one of the moment: keys are fetched, and change. */
const REJECTED_FOR_MS = 5_000;
const MAX_NAME_LENGTH = 200;
/** After this the keys of a provider's address are fetched again, and tokens judged by them. */
const FETCHED_KEYS_LAST_MS = 600_000;

interface Judged {
  readonly principal: Principal;
  /** When the token ends, milliseconds since the epoch; Infinity for one that was refused. */
  readonly untilMs: number;
  /** When it is judged again, by the monotonic clock: a wrong wall clock may be why it was refused. */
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

  /** @throws AccessError where the file of keys cannot be used */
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

  /** Undefined where the token was judged before and that still holds. */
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

  /** The holder of a token that was judged, or a stranger. */
  holderOf(token: string, nowMs = Date.now()): Principal {
    const judged = this.#judged.get(token);
    if (judged !== undefined && judged.untilMs > nowMs) return judged.principal;
    return stranger("has expired");
  }

  /** Until when a token holds, milliseconds since the epoch. */
  endOf(token: string): number {
    return this.#judged.get(token)?.untilMs ?? 0;
  }

  close(): void {
    clearInterval(this.#refetch);
    this.#file?.close();
  }

  /** A key that is gone opens nothing more, also for those who came before. */
  async #judgeAnew(): Promise<void> {
    for (const [token, before] of this.#judged) {
      if (!holds(before, Date.now())) {
        this.#judged.delete(token);
        continue;
      }
      const judged = await this.#verify(token);
      // Where the keys cannot be had just now, what they said before holds.
      if (judged !== undefined && this.#judged.has(token)) this.#judged.set(token, judged);
    }
  }

  /** Undefined where the keys cannot be had. */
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
    // So that nobody is taken for the holder of a token of that name.
    return { kind: "granted", name: `jwt:${sub.slice(0, MAX_NAME_LENGTH)}`, grants };
  }

  /** What the claim says is a role by itself, or stands for one by the configuration. */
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
        // The mesh's own processes have certificates, or a token of the mesh.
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

/** Whether what was found of a token is still to be gone by. */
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
