// Resolves tokens and their sessions to principals.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import {
  verifySession,
  verifyToken,
  parseSession,
  createSession,
  tokenIdOf,
} from "./access-token.js";
import type { GrantedPrincipal, Principal } from "./principal.js";
import type { JwtVerifier } from "./jwt-verifier.js";
import { type StoredToken, readTokenFile } from "./token-file.js";
import { WatchedFile, type WatchedFileOptions } from "./secret-files.js";
import { InvalidTokenLimiter } from "./rate-limits.js";

/**
 * Verified credentials are cached because a signature check takes 0.1 ms and a page makes many calls with one
 * session.
 */
const MAX_VERIFIED = 10_000;

/** Matches a JWT: three base64url parts, the first of which is JSON (RFC 7515). */
const JWT_PATTERN = /^eyJ[\w-]+\.[\w-]+\.[\w-]+$/;

interface KnownToken {
  readonly stored: StoredToken;
  readonly principal: GrantedPrincipal;
  /** Milliseconds since the epoch. */
  readonly expiresAtMs: number;
}

export interface NewSession {
  readonly text: string;
  readonly principal: GrantedPrincipal;
  /** Milliseconds since the epoch. */
  readonly untilMs: number;
}

export interface KnownTokensOptions extends Omit<WatchedFileOptions<unknown>, "read"> {
  /** Set if an identity provider's tokens are also accepted. */
  readonly jwtVerifier?: JwtVerifier | undefined;
}

export class KnownTokens {
  readonly #file: WatchedFile<ReadonlyMap<string, KnownToken>>;
  /** Verified tokens and sessions, each with the hash of the token that verified it. */
  readonly #verified = new OldestFirstMap<string, string>();
  readonly #invalidTokenLimiter = new InvalidTokenLimiter();
  readonly #jwtVerifier: JwtVerifier | undefined;

  /** @throws AccessError if the file cannot be used */
  constructor({ jwtVerifier, ...options }: KnownTokensOptions) {
    this.#file = new WatchedFile({ ...options, read: loadKnownTokens });
    this.#jwtVerifier = jwtVerifier;
  }

  /** The current problem with the file, if any. */
  get problem(): string | undefined {
    return this.#file.problem;
  }

  /**
   * Verifies a JWT, which may require fetching the identity provider's keys. Call it, and await any result,
   * before resolving a token or session.
   */
  verifyJwt(credential: string | undefined): Promise<void> | undefined {
    return credential === undefined
      ? undefined
      : this.#jwtVerifierFor(credential)?.verify(credential);
  }

  /** Returns the token's principal, or an unauthenticated one. */
  principalOfToken(token: string, nowMs = Date.now()): Principal {
    const jwtVerifier = this.#jwtVerifierFor(token);
    if (jwtVerifier !== undefined) return jwtVerifier.principalOfToken(token, nowMs);
    const known = this.#file.current.get(tokenIdOf(token) ?? "");
    if (known === undefined || !this.#verify(token, known, verifyToken)) {
      return unauthenticated("is invalid or has been revoked");
    }
    return known.expiresAtMs > nowMs ? known.principal : unauthenticated(expiredMessage(known));
  }

  /** Returns the session's principal, or an unauthenticated one. */
  principalOfSession(text: string, nowMs = Date.now()): Principal {
    if (this.#jwtVerifierFor(text) !== undefined) return this.principalOfToken(text, nowMs);
    const session = parseSession(text);
    const known = this.#file.current.get(session?.id ?? "");
    if (session === undefined || known === undefined)
      return unauthenticated("has expired: log in again");
    if (!this.#verify(text, known, verifySession))
      return unauthenticated("is invalid or has been revoked");
    const untilMs = Math.min(session.untilMs, known.expiresAtMs);
    return untilMs > nowMs ? known.principal : unauthenticated("has expired: log in again");
  }

  /**
   * Like `principalOfToken`, with rate limiting. After too many invalid tokens from one address, further guesses at the
   * same token are not checked. JWTs are exempt because a signature cannot be guessed.
   * @param address returns the caller's address, and is called only if needed
   */
  authenticateToken(address: () => string, token: string): Principal {
    if (this.#jwtVerifierFor(token) !== undefined) return this.principalOfToken(token);
    const known = this.#file.current.get(tokenIdOf(token) ?? "");
    return this.#withRateLimit(address, token, known, () => this.principalOfToken(token));
  }

  /** Like `principalOfSession`, with the rate limit of `authenticateToken`. */
  authenticateSession(address: () => string, text: string): Principal {
    const known = this.#file.current.get(parseSession(text)?.id ?? "");
    // The session's token no longer exists. Always report that to the dashboard, however often it polls.
    if (known === undefined) return this.principalOfSession(text);
    return this.#withRateLimit(address, text, known, () => this.principalOfSession(text));
  }

  /** Starts a session for a token. Undefined if the token is invalid. */
  startSession(token: string, durationMs: number, nowMs = Date.now()): NewSession | undefined {
    const principal = this.principalOfToken(token, nowMs);
    if (principal.kind !== "granted") return undefined;
    const jwtVerifier = this.#jwtVerifierFor(token);
    if (jwtVerifier !== undefined) {
      // A JWT is short-lived, so it serves as its own session.
      const untilMs = Math.min(nowMs + durationMs, jwtVerifier.expiryOf(token));
      return { text: token, principal, untilMs };
    }
    const { expiresAtMs = 0 } = this.#file.current.get(tokenIdOf(token) ?? "") ?? {};
    const untilMs = Math.min(nowMs + durationMs, expiresAtMs);
    return { text: createSession(token, untilMs), principal, untilMs };
  }

  /** Checks the file immediately. */
  check(): void {
    this.#file.poll();
  }

  /** Calls `listener` periodically, because tokens may have been revoked or have expired. */
  onPoll(listener: () => void): void {
    this.#file.onPoll(listener);
  }

  close(): void {
    this.#file.close();
    this.#jwtVerifier?.close();
  }

  #withRateLimit(
    address: () => string,
    text: string,
    known: KnownToken | undefined,
    check: () => Principal,
  ): Principal {
    if (this.#isVerified(text, known)) return check();
    const credential = { address: address(), id: known?.stored.id };
    const rateLimited = this.#invalidTokenLimiter.check(credential);
    if (rateLimited !== undefined) return rateLimited;
    const principal = check();
    // A correct token that has expired does not count as a guess.
    return this.#isVerified(text, known)
      ? principal
      : (this.#invalidTokenLimiter.recordFailure(credential) ?? principal);
  }

  #jwtVerifierFor(credential: string): JwtVerifier | undefined {
    return JWT_PATTERN.test(credential) ? this.#jwtVerifier : undefined;
  }

  #verify(text: string, known: KnownToken, check: typeof verifyToken): boolean {
    if (this.#isVerified(text, known)) return true;
    if (!check(text, known.stored)) return false;
    this.#verified.set(text, known.stored.hash);
    if (this.#verified.size > MAX_VERIFIED) this.#verified.takeOldest();
    return true;
  }

  #isVerified(text: string, known: KnownToken | undefined): boolean {
    return known !== undefined && this.#verified.get(text) === known.stored.hash;
  }
}

function loadKnownTokens(file: string): ReadonlyMap<string, KnownToken> {
  return new Map(
    readTokenFile(file).map((stored) => {
      const { id, name, grants, expiresAt } = stored;
      const expiresAtMs = expiresAt === undefined ? Infinity : Date.parse(expiresAt);
      return [id, { stored, principal: { kind: "granted", name, grants }, expiresAtMs }];
    }),
  );
}

function unauthenticated(reason: string): Principal {
  return { kind: "stranger", reason: `the token or session ${reason}` };
}

function expiredMessage({ stored }: KnownToken): string {
  return `expired on ${stored.expiresAt ?? ""}: create a new one with "taskmesh tokens add"`;
}

// Terminates long-running calls, such as streams, once the caller's token is revoked or expires.

interface LongRunningCall {
  readonly isAuthorized: () => boolean;
  readonly terminate: () => void;
}

export class LongRunningCalls {
  readonly #calls = new Set<LongRunningCall>();

  constructor(tokens: Pick<KnownTokens, "onPoll">) {
    tokens.onPoll(() => {
      for (const call of this.#calls) {
        if (call.isAuthorized()) continue;
        this.#calls.delete(call);
        call.terminate();
      }
    });
  }

  /**
   * @param isAuthorized checked periodically
   * @param terminate called once, when `isAuthorized` returns false
   * @returns a function to call when the call finishes
   */
  add(isAuthorized: () => boolean, terminate: () => void): () => void {
    const call = { isAuthorized, terminate };
    this.#calls.add(call);
    return () => void this.#calls.delete(call);
  }
}
