// The access tokens that the log has added or revoked, and the gateways that follow them. The table is empty before
// mesh version 7.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { Token, TokenChanges } from "../../gen/mesh/v1/token.js";

export class TokenTable {
  readonly #added = new Map<string, Token>();
  /** Never evicted, because any token file could list one of them again. The leader limits their number. */
  readonly #revokedIds = new Set<string>();
  readonly #gateways = new Set<string>();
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

  changes(): TokenChanges {
    const [added, revokedIds] = [[...this.#added.values()], [...this.#revokedIds]];
    return { index: this.#index, added, revokedIds, gateways: [] };
  }

  apply(index: number, { commands }: CommandBatch): void {
    for (const { kind } of commands) {
      if (kind?.$case !== "changeTokens") continue;
      const { added, revokedIds, filedIds, startedGateways, stoppedGateways } = kind.value;
      const changesTokens = added.length + revokedIds.length + filedIds.length > 0;
      this.#merge({
        index: changesTokens ? index : this.#index,
        added,
        revokedIds,
        gateways: startedGateways,
      });
      for (const id of filedIds) this.#added.delete(id);
      for (const name of stoppedGateways) this.#gateways.delete(name);
    }
  }

  /** One record for each added token, which keeps every record small. */
  toSnapshot(): readonly TokenChanges[] {
    const { index, added, revokedIds } = this.changes();
    if (index === 0 && this.#gateways.size === 0) return [];
    const tokens = added.map((token) => ({ index, added: [token], revokedIds: [], gateways: [] }));
    return [{ index, added: [], revokedIds, gateways: [...this.#gateways] }, ...tokens];
  }

  restore(records: readonly TokenChanges[]): void {
    this.#added.clear();
    this.#revokedIds.clear();
    this.#gateways.clear();
    this.#index = 0;
    for (const record of records) this.#merge(record);
  }

  #merge({ index, added, revokedIds, gateways }: TokenChanges): void {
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
