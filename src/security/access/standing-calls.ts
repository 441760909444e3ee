// Calls that go on for long, such as streams: each ends once its caller would not be let in any more, because his
// token was removed or has expired.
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
   * @param isLetIn asked now and then
   * @param end called once, where it is not
   * @returns what to call when the call is over
   */
  add(isLetIn: () => boolean, end: () => void): () => void {
    const call = { isLetIn, end };
    this.#calls.add(call);
    return () => void this.#calls.delete(call);
  }
}
