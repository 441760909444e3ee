// Lets calls take turns. A call that waits costs the mesh and the connection nothing, and its retries have not started.
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";
import type { OutageClock } from "../transport/outage-clock.js";
import { CREDIT_WAIT_MS } from "./fixed-limits.js";
import type { CallLimits } from "./mesh-caller.js";
import { MeshRejection, unavailable } from "./mesh-rejection.js";

export class CallLine {
  readonly #slots: WeightedSemaphore;
  readonly #outage: OutageClock;
  readonly #retryForMs: number;
  /** When the mesh last served a call of this line. A call that gives up frees a slot too, but is no progress. */
  #servedAtMs = -Infinity;

  /** @param retryForMs how long a call waits, unless its limits say otherwise */
  constructor(maxInFlight: number, outage: OutageClock, retryForMs: number) {
    this.#slots = new WeightedSemaphore(maxInFlight);
    this.#outage = outage;
    this.#retryForMs = retryForMs;
  }

  /** @throws MeshRejection "overloaded" if the call does not get its turn in time; whatever `call` throws */
  async run<T>(limits: CallLimits = {}, call: () => Promise<T>): Promise<T> {
    if (!this.#slots.tryAcquire(1)) await this.#waitForTurn(limits);
    try {
      limits.signal?.throwIfAborted();
      const response = await call();
      this.#servedAtMs = performance.now();
      return response;
    } catch (error) {
      if (error instanceof MeshRejection && error.problem.httpStatus < 500)
        this.#servedAtMs = performance.now();
      throw error;
    } finally {
      this.#slots.release(1);
    }
  }

  async #waitForTurn({ retryForMs = this.#retryForMs, pauseTimeout }: CallLimits): Promise<void> {
    const waitMs = Math.max(CREDIT_WAIT_MS, retryForMs);
    const turn = this.#outage.acquire(
      this.#slots,
      waitMs,
      pauseTimeout && (() => this.#servedAtMs),
    );
    pauseTimeout?.(turn);
    if (await turn) return;
    throw unavailable(
      "overloaded",
      "not accepted: too many earlier calls are waiting for the mesh",
    );
  }
}
