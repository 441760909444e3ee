// Wires up a node's access tokens: it serves their changes while it leads, and always follows them.
import { QueueError } from "../../contract/errors.js";
import { RPCS } from "../../contract/operations.js";
import { stubOf } from "../../rpc/transport/unary-client.js";
import { RevocationWriter } from "../../security/access/revocation-file.js";
import type { TokenSet } from "../../security/access/token-set.js";
import { detachedContext, type Forwarder } from "../api/forwarding/forwarding.js";
import { LeaderTokens } from "../leadership/leader-tokens.js";
import { members } from "./node-addresses.js";
import type { Consensus } from "./node-consensus.js";
import type { NodeParts } from "./node-parts.js";

export function replicateTokens(
  { id, config, access: { tokens }, logger }: NodeParts,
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
  const writer = new RevocationWriter(config.nodes.dataDir, logger);
  tokens.onPoll(() => void writer.save(tokens.set.revokedIds));
  const revokeUnlogged = unloggedRevoker(tokens.set, leader, forwarder);
  tokens.follow({
    name: id,
    prunesFile: true,
    call: async (request, signal) => {
      // Until the leader has responded, the node's own log may only be behind.
      if (request.knownIndex !== undefined) revokeUnlogged(signal);
      const context = { ...detachedContext(Date.now() + RPCS.followTokens.tryMs), signal };
      try {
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
      } catch (error) {
        if (error instanceof QueueError && error.code === "not_upgraded") return undefined;
        throw error;
      }
    },
  });
  return leader;
}

/** Returns a function that puts lost revocations back into the log. It does not wait, and a later call retries. */
function unloggedRevoker(
  tokens: TokenSet,
  leader: LeaderTokens,
  forwarder: Forwarder,
): (signal: AbortSignal) => void {
  let isInFlight = false;
  return (signal) => {
    if (isInFlight || tokens.unloggedIds.length === 0) return;
    isInFlight = true;
    const request = { name: "", ids: [...tokens.unloggedIds] };
    const context = { ...detachedContext(Date.now() + RPCS.revokeToken.tryMs), signal };
    void forwarder
      .run(
        {
          request,
          repeat: "none",
          stub: stubOf("revokeToken"),
          local: (one) => leader.revoke(one),
        },
        context,
      )
      .catch(() => undefined)
      .then(() => (isInFlight = false));
  };
}
