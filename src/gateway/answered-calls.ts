// Calls that this gateway carries out by itself, without the log: repeated with their Idempotency-Key they do
// nothing more and get the first answer.
import type { FastifyRequest } from "fastify";
import { idempotencyKeyOf } from "./http/idempotency-key.js";
import { KEY_WINDOW_MS, operationOf } from "./operation.js";
import { HttpProblem } from "./http/problem.js";

/** Past it those that were answered first are forgotten. */
const MAX_CALLS = 1_000;

interface Answered {
  readonly fingerprint: string;
  /** By the monotonic clock. */
  readonly expiresAtMs: number;
  readonly answer: Promise<unknown>;
}

export class AnsweredCalls {
  readonly #calls = new Map<string, Answered>();

  /**
   * Does it, or gives the answer that it had; what was refused is tried anew.
   * @throws HttpProblem 422 for a key that is none, or that was used with another body
   */
  async once<T>(request: FastifyRequest, act: () => Promise<T>): Promise<T> {
    if (idempotencyKeyOf(request) === undefined) return act();
    const { id, fingerprint } = operationOf(request);
    const known = this.#calls.get(id);
    if (known !== undefined && known.expiresAtMs > performance.now()) {
      if (known.fingerprint === fingerprint) return known.answer as Promise<T>;
      const detail = "this Idempotency-Key was already used with a different body: use another key";
      throw new HttpProblem(422, "key_reused", detail);
    }
    const answer = act();
    const expiresAtMs = performance.now() + KEY_WINDOW_MS;
    this.#calls.delete(id);
    this.#calls.set(id, { fingerprint, expiresAtMs, answer });
    const [oldest] = this.#calls.keys();
    if (this.#calls.size > MAX_CALLS && oldest !== undefined) this.#calls.delete(oldest);
    try {
      return await answer;
    } catch (error) {
      if (this.#calls.get(id)?.answer === answer) this.#calls.delete(id);
      throw error;
    }
  }
}
