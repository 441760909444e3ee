// Resolves tokens and their sessions to principals.
import type { EndedSession } from "../../gen/mesh/v1/token.js";
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import {
  verifySession,
  verifyToken,
  parseSession,
  createSession,
  sessionDigest,
  tokenIdOf,
} from "./access-token.js";
import type { GrantedPrincipal, Principal } from "./principal.js";
import type { JwtVerifier } from "./jwt-verifier.js";
import { isMeshToken } from "./token-file.js";
import { TokenFollower, type TokenFollowerOptions } from "./token-follower.js";
import { type KnownToken, TokenSet, type TokenSetOptions } from "./token-set.js";
import { InvalidTokenLimiter } from "./rate-limits.js";

/**
 * Verified credentials are cached because a signature check takes 0.1 ms and a page makes many calls with one
 * session.
 */
const MAX_VERIFIED = 10_000;

/** Matches a JWT: three base64url parts, the first of which is JSON (RFC 7515). */
const JWT_PATTERN = /^eyJ[\w-]+\.[\w-]+\.[\w-]+$/;

const UNDECIDED: Principal = {
  kind: "stranger",
  reason: "the token is unknown here, and the leader cannot be reached to check it",
  isUndecided: true,
};

const LOGGED_OUT = unauthenticated("was logged out: log in again");

export interface NewSession {
  readonly text: string;
  readonly principal: GrantedPrincipal;
  /** Milliseconds since the epoch. */
  readonly untilMs: number;
}

export interface KnownTokensOptions extends TokenSetOptions {
  /** Set if an identity provider's tokens are also accepted. */
  readonly jwtVerifier?: JwtVerifier | undefined;
}

export class KnownTokens {
  readonly set: TokenSet;
  /** Verified tokens and sessions, each with the hash of the token that verified it. */
  readonly #verified = new OldestFirstMap<string, string>();
  readonly #invalidTokenLimiter = new InvalidTokenLimiter();
  readonly #jwtVerifier: JwtVerifier | undefined;
  #follower: TokenFollower | undefined;

  /** @throws AccessError if the file cannot be used */
  constructor({ jwtVerifier, ...options }: KnownTokensOptions) {
    this.set = new TokenSet(options);
    this.#jwtVerifier = jwtVerifier;
  }

  /** The current problem with the file, if any. */
  get problem(): string | undefined {
    return this.set.problem;
  }

  /** Starts following the changes of the log. */
  follow(options: TokenFollowerOptions): void {
    this.#follower = new TokenFollower(this.set, options);
  }

  /**
   * Fetches what a credential's check needs: the identity provider's keys, or the log's changes if this process has
   * just started. Call it, and await any result, before resolving a token or session.
   */
  prepare(credential: string | undefined): Promise<void> | undefined {
    if (credential === undefined) return undefined;
    const starting = this.#follower?.starting;
    const jwtVerifier = this.#jwtVerifierFor(credential);
    if (jwtVerifier !== undefined)
      return starting?.then(() => jwtVerifier.verify(credential)) ?? jwtVerifier.verify(credential);
    const known = starting && this.set.get(tokenIdOf(credential));
    // The nodes need their token to elect the leader.
    return known !== undefined && isMeshToken(known.stored) ? undefined : starting;
  }

  /** Returns the token's principal, or an unauthenticated one. */
  principalOfToken(token: string, nowMs = Date.now()): Principal {
    const jwtVerifier = this.#jwtVerifierFor(token);
    if (jwtVerifier !== undefined)
      return this.#hasEnded(token) ? LOGGED_OUT : jwtVerifier.principalOfToken(token, nowMs);
    const id = tokenIdOf(token);
    const known = this.set.get(id);
    if (known === undefined && this.#mayBeNew(id)) return UNDECIDED;
    if (known === undefined || !this.#verify(token, known, verifyToken)) {
      return unauthenticated("is invalid or has been revoked");
    }
    return known.expiresAtMs > nowMs ? known.principal : unauthenticated(expiredMessage(known));
  }

  /** Returns the session's principal, or an unauthenticated one. */
  principalOfSession(text: string, nowMs = Date.now()): Principal {
    if (this.#jwtVerifierFor(text) !== undefined) return this.principalOfToken(text, nowMs);
    const session = parseSession(text);
    const known = this.set.get(session?.id);
    if (known === undefined && this.#mayBeNew(session?.id)) return UNDECIDED;
    if (session === undefined || known === undefined)
      return unauthenticated("has expired: log in again");
    if (!this.#verify(text, known, verifySession))
      return unauthenticated("is invalid or has been revoked");
    if (this.#hasEnded(text)) return LOGGED_OUT;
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
    const id = tokenIdOf(token);
    const known = this.set.get(id);
    if (known === undefined && this.#mayBeNew(id)) return UNDECIDED;
    return this.#withRateLimit(address, token, known, () => this.principalOfToken(token));
  }

  /** Like `principalOfSession`, with the rate limit of `authenticateToken`. */
  authenticateSession(address: () => string, text: string): Principal {
    const known = this.set.get(parseSession(text)?.id);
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
    const { expiresAtMs = 0 } = this.set.get(tokenIdOf(token)) ?? {};
    const untilMs = Math.min(nowMs + durationMs, expiresAtMs);
    // The token's expiry is not signed, or the next login would repeat a session that was logged out.
    return { text: createSession(token, nowMs + durationMs), principal, untilMs };
  }

  /** Ends a session in this process, and returns what the others need to do so. Undefined if it is invalid. */
  endSession(text: string): EndedSession | undefined {
    const principal = this.principalOfSession(text);
    if (principal.kind !== "granted") return undefined;
    const untilMs = parseSession(text)?.untilMs ?? this.#jwtVerifier?.expiryOf(text) ?? 0;
    const ended = {
      digest: sessionDigest(text),
      owner: principal.name,
      untilMs: Math.ceil(untilMs),
    };
    this.set.endSessions([ended]);
    return ended;
  }

  /** Checks the file immediately. */
  check(): void {
    this.set.check();
  }

  /** Calls `listener` periodically, because tokens may have been revoked or have expired. */
  onPoll(listener: () => void): void {
    this.set.onPoll(listener);
  }

  close(): void {
    this.#follower?.stop();
    this.set.close();
    this.#jwtVerifier?.close();
  }

  /** Whether the log may have added the token without this process knowing. A rejection would be final. */
  #mayBeNew(id: string | undefined): boolean {
    return id !== undefined && this.#follower?.isCurrent === false && !this.set.isRevoked(id);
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

  #hasEnded(text: string): boolean {
    return this.set.hasEnded(() => sessionDigest(text));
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
