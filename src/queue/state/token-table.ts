// The access tokens that the log has added or revoked. The table is empty before mesh version 7.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { Token, TokenChanges } from "../../gen/mesh/v1/token.js";

export class TokenTable {
  readonly #added = new Map<string, Token>();
  /** Never evicted, because any token file could list one of them again. The leader limits their number. */
  readonly #revokedIds = new Set<string>();
  #index = 0;

  /** The log index of the latest change, or 0. */
  get index(): number {
    return this.#index;
  }

  get added(): ReadonlyMap<string, Token> {
    return this.#added;
  }

  get revokedIds(): ReadonlySet<string> {
    return this.#revokedIds;
  }

  changes(): TokenChanges {
    const [added, revokedIds] = [[...this.#added.values()], [...this.#revokedIds]];
    return { index: this.#index, added, revokedIds };
  }

  apply(index: number, { commands }: CommandBatch): void {
    for (const { kind } of commands) {
      if (kind?.$case !== "changeTokens") continue;
      this.#merge({ ...kind.value, index });
      for (const id of kind.value.filedIds) this.#added.delete(id);
    }
  }

  /** One record for each added token, which keeps every record small. */
  toSnapshot(): readonly TokenChanges[] {
    const { index, added, revokedIds } = this.changes();
    if (index === 0) return [];
    const tokens = added.map((token) => ({ index, added: [token], revokedIds: [] }));
    return [{ index, added: [], revokedIds }, ...tokens];
  }

  restore(records: readonly TokenChanges[]): void {
    this.#added.clear();
    this.#revokedIds.clear();
    this.#index = 0;
    for (const record of records) this.#merge(record);
  }

  #merge({ index, added, revokedIds }: TokenChanges): void {
    this.#index = index;
    for (const id of revokedIds) {
      this.#revokedIds.add(id);
      this.#added.delete(id);
    }
    for (const token of added)
      if (!this.#revokedIds.has(token.id)) this.#added.set(token.id, token);
  }
}
