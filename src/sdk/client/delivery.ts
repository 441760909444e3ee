// Tracks whether a submission has left the client, so that a timeout can report whether it may have been
// accepted.
import type { DeliveryStage, CallerSignal } from "../../platform/tracing/send-spans.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { DEFAULT_RETRY_AFTER_MS } from "../../rpc/calls/fixed-limits.js";

export class Delivery implements CallerSignal {
  readonly #call: CallerSignal;
  #stage: Exclude<DeliveryStage, "sent"> | "preparing" = "preparing";
  /** Attempts that may have been accepted. Middleware can submit a task more than once. */
  #deliveries = 0;

  constructor(call: CallerSignal) {
    this.#call = call;
  }

  get aborted(): boolean {
    return this.#call.aborted;
  }

  get reason(): unknown {
    return this.#call.reason as unknown;
  }

  onStage(stage: DeliveryStage): void {
    if (stage === "sent") this.#deliveries += 1;
    else this.#stage = stage;
    if (stage === "returned") this.#deliveries -= 1;
  }

  /** The error to report instead of `error`, if that is a timeout and the task was not delivered. */
  unsentError(error: unknown): UnavailableError | undefined {
    const isTimeout = error instanceof UnavailableError && error.code === "timed_out";
    if (!isTimeout || this.#deliveries > 0) return undefined;
    const [code, detail] = UNSENT_ERRORS[this.#stage];
    return new UnavailableError(code, `not accepted: the call timed out ${detail}`, {
      retryAfterMs: DEFAULT_RETRY_AFTER_MS,
    });
  }
}

const UNSENT_ERRORS = {
  preparing: ["timed_out", "before the task was sent"],
  waiting: ["overloaded", "while the task waited behind earlier ones"],
  connecting: ["no_node", "before a node could be reached"],
  returned: ["no_leader", "before a leader was found"],
} as const;
