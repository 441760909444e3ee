// Keeps the tokens of a node or gateway up to date by long-polling the leader. Each call also confirms the previous
// change. A node does this too, because its own log can be far behind after a restart.
import { setTimeout as sleep } from "node:timers/promises";
import type { FollowTokensRequest, FollowTokensResponse } from "../../gen/mesh/v1/token.js";
import { tokenMessage } from "./token-messages.js";
import type { TokenSet } from "./token-set.js";

/** How long the leader holds a call while nothing changes. */
export const FOLLOW_WAIT_MS = 2_000;
/** After this long without a response, the process may have missed a change. */
const CURRENT_FOR_MS = 3 * FOLLOW_WAIT_MS;
/** How long a process that has just started lets callers wait for its first response. */
const FIRST_RESPONSE_WAIT_MS = 5_000;
const RETRY_MS = 200;

export interface TokenFollowerOptions {
  /** Identifies the process to the leader and to operators. */
  readonly name: string;
  readonly call: (
    request: FollowTokensRequest,
    signal: AbortSignal,
  ) => Promise<FollowTokensResponse>;
}

export class TokenFollower {
  readonly #tokens: TokenSet;
  readonly #options: TokenFollowerOptions;
  readonly #stopping = new AbortController();
  readonly #responded = new AbortController();
  #starting: Promise<void> | undefined;
  #respondedAtMs = Number.NEGATIVE_INFINITY;

  constructor(tokens: TokenSet, options: TokenFollowerOptions) {
    this.#tokens = tokens;
    this.#options = options;
    this.#starting = pause(FIRST_RESPONSE_WAIT_MS, this.#responded.signal).then(
      () => (this.#starting = undefined),
    );
    void this.#follow(this.#stopping.signal);
  }

  /** Pending while a process that has just started may not know of a revocation. */
  get starting(): Promise<void> | undefined {
    return this.#starting;
  }

  /** Whether a token that this process does not know is certainly invalid. */
  get isCurrent(): boolean {
    return performance.now() - this.#respondedAtMs < CURRENT_FOR_MS;
  }

  stop(): void {
    this.#stopping.abort();
    this.#responded.abort();
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const { name: follower, call } = this.#options;
    while (!signal.aborted) {
      const fileTokens = this.#tokens.fileTokens.map(tokenMessage);
      const knownIndex = this.isCurrent ? this.#tokens.index : undefined;
      let response: FollowTokensResponse;
      try {
        response = await call({ follower, knownIndex, fileTokens }, signal);
      } catch {
        // Health already reports a leader that cannot be reached.
        await pause(RETRY_MS, signal);
        continue;
      }
      if (response.changes !== undefined) this.#tokens.apply(response.changes);
      this.#respondedAtMs = performance.now();
      this.#responded.abort();
    }
  }
}

function pause(ms: number, signal: AbortSignal): Promise<void> {
  return sleep(ms, undefined, { signal, ref: false }).catch(() => undefined);
}
