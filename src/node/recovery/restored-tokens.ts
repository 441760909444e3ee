// Brings the tokens of a backup up to date, so that a restore neither invalidates a token nor makes one valid again.
import type { TokenTable } from "../../queue/state/token-table.js";
import { readAddedTokens } from "../../security/access/added-tokens-file.js";
import { readRevocations } from "../../security/access/revocation-file.js";
import { tokenMessage } from "../../security/access/token-messages.js";

interface TokenSources {
  readonly dataDir: string;
  /** The meshes that the restored one replaces. */
  readonly supersedes: readonly string[];
  /** The backup's mesh, and those that continued its log. */
  readonly continuations: readonly string[];
}

/**
 * Applies the changes that this machine has stored. The other machines resubmit theirs when they join.
 * @param index the index at which the log continues
 */
export function keepCurrentTokens(
  table: TokenTable,
  index: number,
  { dataDir, supersedes, continuations }: TokenSources,
): void {
  const saved = readAddedTokens(dataDir, supersedes);
  const revokedIds = [...table.revokedIds, ...readRevocations(dataDir)];
  if (saved === undefined && revokedIds.length === 0) return;
  // An outdated backup can have a token that has since moved to the files, and was deleted from them.
  const isOutdated =
    saved !== undefined && continuations.includes(saved.meshId) && saved.index > table.index;
  const fromBackup = isOutdated ? [] : table.added.values();
  const added = [...fromBackup, ...(saved?.tokens ?? []).map(tokenMessage)];
  table.restore([{ ...table.changes(), index, added, revokedIds, gateways: [...table.gateways] }]);
}
