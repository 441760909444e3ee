// Wires up a node's access tokens: it serves their changes while it leads, and always follows them.
import { RPCS } from "../../contract/operations.js";
import { stubOf } from "../../rpc/transport/unary-client.js";
import { AddedTokensWriter, readAddedTokens } from "../../security/access/added-tokens-file.js";
import { RevocationWriter } from "../../security/access/revocation-file.js";
import { detachedContext, type Forwarder } from "../api/forwarding/forwarding.js";
import { LeaderTokens } from "../leadership/tokens/leader-tokens.js";
import { LostTokenChanges } from "../leadership/tokens/lost-token-changes.js";
import { members } from "./node-addresses.js";
import type { Consensus } from "./node-consensus.js";
import type { NodeParts } from "./node-parts.js";

export function replicateTokens(
  { id, config, access: { tokens }, meshId, storage, logger }: NodeParts,
  { raft, machine, leadership, version, startIndex }: Consensus,
  forwarder: Forwarder,
): LeaderTokens {
  const table = machine.tokens;
  const leader = new LeaderTokens({
    ...{ table, leadership, version, logger },
    isEnabled: tokens !== undefined,
    confirmLeadership: () => raft.readIndex(),
    memberIds: () => members(raft).map((member) => member.id),
  });
  let appliedIndex = 0;
  const onLogChange = (): void => {
    // A replay passes through states in which a revoked token was valid.
    if (table.index === appliedIndex || machine.appliedIndex < startIndex.index) return;
    appliedIndex = table.index;
    if (tokens !== undefined && table.index > tokens.set.index) tokens.set.apply(table.changes());
    leader.wake();
  };
  machine.onApplied(onLogChange);
  machine.onRestored(onLogChange);
  leadership.onChange(() => leader.onLeadershipChange());
  if (tokens === undefined) return leader;
  const { dataDir } = config.nodes;
  const replaced = readAddedTokens(dataDir, storage.identity?.supersedes ?? []);
  const lost = new LostTokenChanges(tokens.set, replaced?.tokens ?? [], leader, forwarder);
  const revocations = new RevocationWriter(dataDir, logger);
  const additions = new AddedTokensWriter(dataDir, id, meshId, logger);
  tokens.onPoll(() => {
    void revocations.save(tokens.set.revokedIds);
    if (!lost.hasAdditions) additions.save(tokens.set.index, tokens.set.addedTokens);
  });
  tokens.follow({
    name: id,
    call: async (request, signal) => {
      // Until the leader has responded, the node's own log may only be behind.
      if (request.knownIndex !== undefined) void lost.resubmit(signal);
      const context = { ...detachedContext(Date.now() + RPCS.followTokens.tryMs), signal };
      const { changes } = await forwarder.run(
        {
          request,
          repeat: "none",
          stub: stubOf("followTokens"),
          local: (one) => leader.follow(one),
        },
        context,
      );
      // This node's own log may have overtaken the response.
      return { changes: changes && changes.index >= tokens.set.index ? changes : undefined };
    },
  });
  return leader;
}
