// Caches an identity provider's JSON Web Key Set. jose's own cache follows the wall clock and stops serving keys
// when a refresh fails, so only its download is used here.
import { createLocalJWKSet, createRemoteJWKSet, errors, type JWTVerifyGetKey } from "jose";
import type { FileLog } from "./watched-file.js";

/** Keys are trusted for this long after the last successful download. */
const MAX_AGE_MS = 3_600_000;
/** Minimum time between downloads that tokens trigger, so that callers cannot flood the provider. */
const COOLDOWN_MS = { afterSuccess: 30_000, afterFailure: 5_000 } as const;

export class FetchedKeys {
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
