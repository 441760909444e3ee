// Tracks whether a submission has left the client, so that a timeout can say if it was accepted.
import type { GivenUp } from "../../platform/tracing/send-spans.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { DEFAULT_RETRY_AFTER_MS } from "../../rpc/calls/fixed-bounds.js";

export class Delivery implements GivenUp {
  readonly #call: GivenUp;
  #stage: "waiting" | "sent" | undefined;

  constructor(call: GivenUp) {
    this.#call = call;
  }

  get aborted(): boolean {
    return this.#call.aborted;
  }

  get reason(): unknown {
    return this.#call.reason as unknown;
  }

  /** Middleware can submit a task more than once, and any attempt may have been accepted. */
  reached(stage: "waiting" | "sent"): void {
    if (this.#stage !== "sent") this.#stage = stage;
  }

  /** Whether `error` is a timeout that left the task unsent behind earlier submissions. */
  isUnsentAt(error: unknown): boolean {
    const isTimeout = error instanceof UnavailableError && error.code === "timed_out";
    return isTimeout && this.#stage === "waiting";
  }
}

export function notSentInTime(): UnavailableError {
  const message = "not accepted: the call timed out while the task waited behind earlier ones";
  return new UnavailableError("overloaded", message, { retryAfterMs: DEFAULT_RETRY_AFTER_MS });
}
