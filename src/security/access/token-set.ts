// The tokens that a process accepts: those of its token file and those that the log has added, except those that the
// log has revoked.
import type { EndedSession, TokenChanges } from "../../gen/mesh/v1/token.js";
import { WatchedFile, type WatchedFileOptions } from "./secret-files.js";
import type { GrantedPrincipal } from "./principal.js";
import { isMeshToken, readTokenFile, type StoredToken } from "./token-file.js";
import { storedToken } from "./token-messages.js";

export interface KnownToken {
  readonly stored: StoredToken;
  readonly principal: GrantedPrincipal;
  /** Milliseconds since the epoch. */
  readonly expiresAtMs: number;
}

export interface TokenSetOptions extends Omit<WatchedFileOptions<unknown>, "read"> {
  /** The revocations that this machine has stored. */
  readonly revokedIds?: readonly string[];
}

export class TokenSet {
  readonly #file: WatchedFile<readonly StoredToken[]>;
  #added: readonly StoredToken[] = [];
  /** Never shrinks, because a restored log can lack revocations. */
  readonly #revokedIds: Set<string>;
  #unloggedIds: readonly string[];
  /** The expiry of each session that was logged out, by its digest. */
  readonly #endedSessions = new Map<string, number>();
  #index = 0;
  #merged: Merged | undefined;

  /** @throws AccessError if the file cannot be used */
  constructor({ revokedIds = [], ...options }: TokenSetOptions) {
    this.#revokedIds = new Set(revokedIds);
    this.#unloggedIds = revokedIds;
    this.#file = new WatchedFile({ ...options, read: readTokenFile });
  }

  /** The log index of the changes that the set includes. */
  get index(): number {
    return this.#index;
  }

  /** The contents of the token file. */
  get fileTokens(): readonly StoredToken[] {
    return this.#file.current;
  }

  /** The tokens that the log has added. */
  get addedTokens(): readonly StoredToken[] {
    return this.#added;
  }

  get revokedIds(): ReadonlySet<string> {
    return this.#revokedIds;
  }

  /** The revocations that the log is not known to have. */
  get unloggedIds(): readonly string[] {
    return this.#unloggedIds;
  }

  /** The current problem with the file, if any. */
  get problem(): string | undefined {
    return this.#file.problem;
  }

  get(id: string | undefined): KnownToken | undefined {
    if (this.#merged?.file !== this.#file.current) this.#merged = this.#merge();
    return this.#merged.byId.get(id ?? "");
  }

  isRevoked(id: string): boolean {
    return this.#revokedIds.has(id);
  }

  /** @param digest is called only if needed */
  hasEnded(digest: () => string): boolean {
    return this.#endedSessions.size > 0 && this.#endedSessions.has(digest());
  }

  endSessions(sessions: readonly EndedSession[]): void {
    for (const { digest, untilMs } of sessions) this.#endedSessions.set(digest, untilMs);
    for (const [digest, untilMs] of this.#endedSessions)
      if (untilMs <= Date.now()) this.#endedSessions.delete(digest);
  }

  /** Replaces the log's changes. The file is checked too, because the same command may have changed it. */
  apply({ index, added, revokedIds, endedSessions }: TokenChanges): void {
    this.endSessions(endedSessions);
    this.#added = added.map(storedToken);
    const loggedIds = new Set(revokedIds);
    this.#unloggedIds = [...this.#revokedIds].filter((id) => !loggedIds.has(id));
    for (const id of revokedIds) this.#revokedIds.add(id);
    this.#index = index;
    this.#merged = undefined;
    this.check();
  }

  /** Checks the file immediately. */
  check(): void {
    this.#file.poll();
  }

  /** Calls `listener` after each change, and periodically, because tokens expire. */
  onPoll(listener: () => void): void {
    this.#file.onPoll(listener);
  }

  close(): void {
    this.#file.close();
  }

  /** Nodes need their token to replicate the log, so only the file decides about it. */
  #isKept(token: StoredToken): boolean {
    return isMeshToken(token) || !this.#revokedIds.has(token.id);
  }

  /** An entry of the file replaces an added token with its ID or name, so that editing the file takes effect. */
  #merge(): Merged {
    const file = this.#file.current;
    const kept = file.filter((token) => this.#isKept(token));
    const names = new Set(kept.map(({ name }) => name));
    const added = this.#added.filter(
      (token) => !names.has(token.name) && !isMeshToken(token) && this.#isKept(token),
    );
    return { file, byId: new Map([...added, ...kept].map((one) => [one.id, knownToken(one)])) };
  }
}

interface Merged {
  /** The version of the file that it includes. */
  readonly file: readonly StoredToken[];
  readonly byId: ReadonlyMap<string, KnownToken>;
}

function knownToken(stored: StoredToken): KnownToken {
  const { name, grants, expiresAt } = stored;
  const expiresAtMs = expiresAt === undefined ? Infinity : Date.parse(expiresAt);
  return { stored, principal: { kind: "granted", name, grants }, expiresAtMs };
}
