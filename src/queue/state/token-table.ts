// The access tokens that the log has added or revoked, their ended sessions, and the gateways that follow them.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { EndedSession, Token, TokenChanges } from "../../gen/mesh/v1/token.js";

/** How long an ended session is kept after it expires, because a gateway's clock can be behind. */
const CLOCK_MARGIN_MS = 86_400_000;

export class TokenTable {
  readonly #added = new Map<string, Token>();
  /** Never evicted, because any token file could list one of them again. The leader limits their number. */
  readonly #revokedIds = new Set<string>();
  readonly #gateways = new Set<string>();
  #endedSessions: readonly EndedSession[] = [];
  #index = 0;

  /** The log index of the latest change to a token, or 0. */
  get index(): number {
    return this.#index;
  }

  get added(): ReadonlyMap<string, Token> {
    return this.#added;
  }

  get revokedIds(): ReadonlySet<string> {
    return this.#revokedIds;
  }

  /** A new leader waits for these too, although they have yet to call it. */
  get gateways(): ReadonlySet<string> {
    return this.#gateways;
  }

  get endedSessions(): readonly EndedSession[] {
    return this.#endedSessions;
  }

  changes(): TokenChanges {
    const [added, revokedIds] = [[...this.#added.values()], [...this.#revokedIds]];
    const endedSessions = [...this.#endedSessions];
    return { index: this.#index, added, revokedIds, gateways: [], endedSessions };
  }

  apply(index: number, { atMs, commands }: CommandBatch): void {
    for (const { kind } of commands) {
      if (kind?.$case !== "changeTokens") continue;
      const { added, revokedIds, filedIds, startedGateways, stoppedGateways } = kind.value;
      const endedSessions = kind.value.endedSession === undefined ? [] : [kind.value.endedSession];
      const changesTokens = [added, revokedIds, filedIds, endedSessions].flat().length > 0;
      this.#endedSessions = this.#endedSessions.filter(
        (one) => one.untilMs + CLOCK_MARGIN_MS > atMs,
      );
      this.#merge({
        index: changesTokens ? index : this.#index,
        added,
        revokedIds,
        gateways: startedGateways,
        endedSessions,
      });
      for (const id of filedIds) this.#added.delete(id);
      for (const name of stoppedGateways) this.#gateways.delete(name);
    }
  }

  /** One record for each added token, which keeps every record small. */
  toSnapshot(): readonly TokenChanges[] {
    const { added, ...rest } = this.changes();
    if (rest.index === 0 && this.#gateways.size === 0) return [];
    const none = { index: rest.index, revokedIds: [], gateways: [], endedSessions: [] };
    const tokens = added.map((token) => ({ ...none, added: [token] }));
    return [{ ...rest, added: [], gateways: [...this.#gateways] }, ...tokens];
  }

  restore(records: readonly TokenChanges[]): void {
    this.#added.clear();
    this.#revokedIds.clear();
    this.#gateways.clear();
    this.#endedSessions = [];
    this.#index = 0;
    for (const record of records) this.#merge(record);
  }

  #merge({ index, added, revokedIds, gateways, endedSessions }: TokenChanges): void {
    this.#endedSessions = [...this.#endedSessions, ...endedSessions];
    this.#index = index;
    for (const name of gateways) this.#gateways.add(name);
    for (const id of revokedIds) {
      this.#revokedIds.add(id);
      this.#added.delete(id);
    }
    for (const token of added)
      if (!this.#revokedIds.has(token.id)) this.#added.set(token.id, token);
  }
}
