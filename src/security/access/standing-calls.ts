// Terminates long-running calls, such as streams, once the caller's token is revoked or expires.
import type { KnownTokens } from "./known-tokens.js";

interface StandingCall {
  readonly isLetIn: () => boolean;
  readonly end: () => void;
}

export class StandingCalls {
  readonly #calls = new Set<StandingCall>();

  constructor(tokens: Pick<KnownTokens, "onLook">) {
    tokens.onLook(() => {
      for (const call of this.#calls) {
        if (call.isLetIn()) continue;
        this.#calls.delete(call);
        call.end();
      }
    });
  }

  /**
   * @param isLetIn checked periodically
   * @param end called once, when `isLetIn` returns false
   * @returns a function to call when the call finishes
   */
  add(isLetIn: () => boolean, end: () => void): () => void {
    const call = { isLetIn, end };
    this.#calls.add(call);
    return () => void this.#calls.delete(call);
  }
}
