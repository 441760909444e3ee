// Resolves tokens and their sessions to principals.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import { isSessionOf, isTokenOf, parseSession, sessionFor, tokenIdOf } from "./access-token.js";
import type { GrantedPrincipal, Principal } from "./principal.js";
import type { SignedTokens } from "./signed-tokens.js";
import { type KeptToken, readTokenFile } from "./token-file.js";
import { type FileLog, WatchedFile } from "./secret-files.js";
import { WrongTokens } from "./rate-limits.js";

/**
 * Verified credentials are cached because a signature check takes 0.1 ms and a page makes many calls with one
 * session.
 */
const MAX_PROVEN = 10_000;

/** Matches a JWT: three base64url parts, the first of which is JSON (RFC 7515). */
const SIGNED = /^eyJ[\w-]+\.[\w-]+\.[\w-]+$/;

interface KnownToken {
  readonly kept: KeptToken;
  readonly principal: GrantedPrincipal;
  /** Milliseconds since the epoch. */
  readonly expiresAtMs: number;
}

export interface BegunSession {
  readonly text: string;
  readonly principal: GrantedPrincipal;
  /** Milliseconds since the epoch. */
  readonly untilMs: number;
}

export interface KnownTokensOptions {
  readonly file: string;
  /** Set if an identity provider's tokens are also accepted. */
  readonly signed?: SignedTokens | undefined;
  readonly log?: FileLog | undefined;
  /** Poll interval for the file. Default: 5,000. */
  readonly lookMs?: number | undefined;
}

export class KnownTokens {
  readonly #file: WatchedFile<ReadonlyMap<string, KnownToken>>;
  /** Verified tokens and sessions, each with the hash of the token that verified it. */
  readonly #proven = new OldestFirstMap<string, string>();
  readonly #wrong = new WrongTokens();
  readonly #signed: SignedTokens | undefined;

  /** @throws AccessError if the file cannot be used */
  constructor({ signed, ...options }: KnownTokensOptions) {
    this.#file = new WatchedFile({ ...options, read: knownIn });
    this.#signed = signed;
  }

  /** The current problem with the file, if any. */
  get trouble(): string | undefined {
    return this.#file.trouble;
  }

  /**
   * Verifies a JWT, which may require fetching the identity provider's keys. Call it, and await any result,
   * before resolving a token or session.
   */
  judge(shown: string | undefined): Promise<void> | undefined {
    return shown === undefined ? undefined : this.#signedLike(shown)?.judge(shown);
  }

  /** Returns the token's principal, or an unauthenticated one. */
  holderOf(token: string, nowMs = Date.now()): Principal {
    const signed = this.#signedLike(token);
    if (signed !== undefined) return signed.holderOf(token, nowMs);
    const known = this.#file.current.get(tokenIdOf(token) ?? "");
    if (known === undefined || !this.#isRight(token, known, isTokenOf)) {
      return stranger("is invalid or has been revoked");
    }
    return known.expiresAtMs > nowMs ? known.principal : stranger(expired(known));
  }

  /** Returns the session's principal, or an unauthenticated one. */
  holderOfSession(text: string, nowMs = Date.now()): Principal {
    if (this.#signedLike(text) !== undefined) return this.holderOf(text, nowMs);
    const session = parseSession(text);
    const known = this.#file.current.get(session?.id ?? "");
    if (session === undefined || known === undefined) return stranger("has expired: log in again");
    if (!this.#isRight(text, known, isSessionOf)) return stranger("is invalid or has been revoked");
    const untilMs = Math.min(session.untilMs, known.expiresAtMs);
    return untilMs > nowMs ? known.principal : stranger("has expired: log in again");
  }

  /**
   * Like `holderOf`, with rate limiting. After too many invalid tokens from one address, further guesses at the
   * same token are not checked. JWTs are exempt because a signature cannot be guessed.
   * @param address returns the caller's address, and is called only if needed
   */
  holderAt(address: () => string, token: string): Principal {
    if (this.#signedLike(token) !== undefined) return this.holderOf(token);
    const known = this.#file.current.get(tokenIdOf(token) ?? "");
    return this.#judged(address, token, known, () => this.holderOf(token));
  }

  /** Like `holderOfSession`, with the rate limit of `holderAt`. */
  holderOfSessionAt(address: () => string, text: string): Principal {
    const known = this.#file.current.get(parseSession(text)?.id ?? "");
    // The session's token no longer exists. Always report that to the dashboard, however often it polls.
    if (known === undefined) return this.holderOfSession(text);
    return this.#judged(address, text, known, () => this.holderOfSession(text));
  }

  /** Starts a session for a token. Undefined if the token is invalid. */
  begin(token: string, lastingMs: number, nowMs = Date.now()): BegunSession | undefined {
    const principal = this.holderOf(token, nowMs);
    if (principal.kind !== "granted") return undefined;
    const signed = this.#signedLike(token);
    if (signed !== undefined) {
      // A JWT is short-lived, so it serves as its own session.
      const untilMs = Math.min(nowMs + lastingMs, signed.endOf(token));
      return { text: token, principal, untilMs };
    }
    const { expiresAtMs = 0 } = this.#file.current.get(tokenIdOf(token) ?? "") ?? {};
    const untilMs = Math.min(nowMs + lastingMs, expiresAtMs);
    return { text: sessionFor(token, untilMs), principal, untilMs };
  }

  /** Checks the file immediately. */
  look(): void {
    this.#file.look();
  }

  /** Calls `listener` periodically, because tokens may have been revoked or have expired. */
  onLook(listener: () => void): void {
    this.#file.onLook(listener);
  }

  close(): void {
    this.#file.close();
    this.#signed?.close();
  }

  #judged(
    address: () => string,
    text: string,
    known: KnownToken | undefined,
    look: () => Principal,
  ): Principal {
    if (this.#isProven(text, known)) return look();
    const shown = { address: address(), id: known?.kept.id };
    const heldUp = this.#wrong.heldUp(shown);
    if (heldUp !== undefined) return heldUp;
    const principal = look();
    // A correct token that has expired does not count as a guess.
    return this.#isProven(text, known) ? principal : (this.#wrong.count(shown) ?? principal);
  }

  #signedLike(shown: string): SignedTokens | undefined {
    return isSigned(shown) ? this.#signed : undefined;
  }

  #isRight(text: string, known: KnownToken, check: typeof isTokenOf): boolean {
    if (this.#isProven(text, known)) return true;
    if (!check(text, known.kept)) return false;
    this.#proven.set(text, known.kept.hash);
    if (this.#proven.size > MAX_PROVEN) this.#proven.takeOldest();
    return true;
  }

  #isProven(text: string, known: KnownToken | undefined): boolean {
    return known !== undefined && this.#proven.get(text) === known.kept.hash;
  }
}

function knownIn(file: string): ReadonlyMap<string, KnownToken> {
  return new Map(
    readTokenFile(file).map((kept) => {
      const { id, name, grants, expiresAt } = kept;
      const expiresAtMs = expiresAt === undefined ? Infinity : Date.parse(expiresAt);
      return [id, { kept, principal: { kind: "granted", name, grants }, expiresAtMs }];
    }),
  );
}

function isSigned(shown: string): boolean {
  return SIGNED.test(shown);
}

function stranger(why: string): Principal {
  return { kind: "stranger", reason: `the token or session ${why}` };
}

function expired({ kept }: KnownToken): string {
  return `expired on ${kept.expiresAt ?? ""}: create a new one with "taskmesh tokens add"`;
}
