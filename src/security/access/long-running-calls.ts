// Terminates long-running calls, such as streams, once the caller's token is revoked or expires.
import type { KnownTokens } from "./known-tokens.js";

interface LongRunningCall {
  readonly isAuthorized: () => boolean;
  readonly terminate: () => void;
}

export class LongRunningCalls {
  readonly #calls = new Set<LongRunningCall>();

  constructor(tokens: Pick<KnownTokens, "onPoll">) {
    tokens.onPoll(() => {
      for (const call of this.#calls) {
        if (call.isAuthorized()) continue;
        this.#calls.delete(call);
        call.terminate();
      }
    });
  }

  /**
   * @param isAuthorized checked periodically
   * @param terminate called once, when `isAuthorized` returns false
   * @returns a function to call when the call finishes
   */
  add(isAuthorized: () => boolean, terminate: () => void): () => void {
    const call = { isAuthorized, terminate };
    this.#calls.add(call);
    return () => void this.#calls.delete(call);
  }
}
