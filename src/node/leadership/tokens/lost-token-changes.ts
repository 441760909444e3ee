// Gives the leader the token changes that this machine has stored, and that a restored or recovered log lacks.
import { QueueError } from "../../../contract/errors.js";
import { RPCS } from "../../../contract/operations.js";
import type { AddTokenRequest } from "../../../gen/mesh/v1/token.js";
import { stubOf } from "../../../rpc/transport/unary-client.js";
import type { StoredToken } from "../../../security/access/token-file.js";
import { tokenMessage } from "../../../security/access/token-messages.js";
import type { TokenSet } from "../../../security/access/token-set.js";
import { detachedContext, type Forwarder } from "../../api/forwarding/forwarding.js";
import type { LeaderTokens } from "./leader-tokens.js";

export class LostTokenChanges {
  readonly #tokens: TokenSet;
  readonly #leader: LeaderTokens;
  readonly #forwarder: Forwarder;
  readonly #additions: Set<StoredToken>;
  #isInFlight = false;

  /** @param additions the tokens that the replaced log had added */
  constructor(
    tokens: TokenSet,
    additions: readonly StoredToken[],
    leader: LeaderTokens,
    forwarder: Forwarder,
  ) {
    this.#tokens = tokens;
    this.#additions = new Set(additions);
    this.#leader = leader;
    this.#forwarder = forwarder;
  }

  get hasAdditions(): boolean {
    return this.#additions.size > 0;
  }

  /** Never rejects. Call it periodically, which retries what has failed. */
  async resubmit(signal: AbortSignal): Promise<void> {
    if (this.#isInFlight) return;
    this.#isInFlight = true;
    try {
      // Revocations go first, because a rotation reuses the token's name.
      const ids = [...this.#tokens.unloggedIds];
      if (ids.length > 0) await this.#revoke(ids, signal);
      await Promise.allSettled([...this.#additions].map((token) => this.#add(token, signal)));
    } catch {
      // Health already reports a leader that cannot be reached.
    } finally {
      this.#isInFlight = false;
    }
  }

  #revoke(ids: string[], signal: AbortSignal): Promise<unknown> {
    return this.#forwarder.run(
      {
        request: { name: "", ids },
        repeat: "none",
        stub: stubOf("revokeToken"),
        local: (one) => this.#leader.revoke(one),
      },
      { ...detachedContext(Date.now() + RPCS.revokeToken.tryMs), signal },
    );
  }

  async #add(token: StoredToken, signal: AbortSignal): Promise<void> {
    try {
      if (!this.#tokens.addedTokens.some(({ id }) => id === token.id))
        await this.#forwarder.run(
          {
            request: { token: tokenMessage(token) },
            repeat: "none",
            stub: stubOf("addToken"),
            local: (one: AddTokenRequest) => this.#leader.add(one),
          },
          { ...detachedContext(Date.now() + RPCS.addToken.tryMs), signal },
        );
    } catch (error) {
      // This code means that the token has been revoked or replaced since.
      if (!(error instanceof QueueError && error.code === "invalid_field")) throw error;
    }
    this.#additions.delete(token);
  }
}
