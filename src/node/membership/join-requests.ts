// Holds pending join requests. Each is admitted, or times out with the reason for the delay. Two processes with
// the same name are never both admitted.
import { QueueError } from "../../contract/errors.js";

/** How long a request waits for admission before the obstacle is returned. */
const WAIT_LIMIT_MS = 2_000;
/** While an admitted process starts, no other is admitted under its name for this long. */
const ADMITTED_HOLDS_MS = 10_000;
/** Further pending requests are rejected. */
const MAX_JOINS = 256;

export interface Joining {
  readonly id: string;
  readonly address: string;
  /** Distinguishes two processes with the same name. */
  readonly process: string;
}

interface Waiting extends Joining {
  answer(reason: string | undefined): void;
}

export class JoinRequests {
  readonly #waiting = new Map<string, Waiting>();
  readonly #admitted = new Map<string, { readonly process: string; readonly atMs: number }>();

  /**
   * Resolves with undefined once admitted, or else with the obstacle.
   * @throws QueueError "overloaded"
   */
  ask(request: Joining, obstacle: () => string): Promise<string | undefined> {
    const rival = this.#rivalOf(request);
    if (rival) return Promise.resolve(`another process is joining as ${request.id}`);
    if (this.#waiting.size >= MAX_JOINS && !this.#waiting.has(request.id)) {
      throw new QueueError("overloaded", "too many pending join requests", {
        retryAfterMs: WAIT_LIMIT_MS,
      });
    }
    // The same process is retrying, so it did not get the first response.
    this.#waiting.get(request.id)?.answer("superseded by a newer request from the same process");
    return new Promise((resolve) => {
      const timer = setTimeout(() => waiting.answer(obstacle()), WAIT_LIMIT_MS);
      const waiting: Waiting = {
        ...request,
        answer: (reason) => {
          clearTimeout(timer);
          if (this.#waiting.get(request.id) === waiting) this.#waiting.delete(request.id);
          resolve(reason);
        },
      };
      this.#waiting.set(request.id, waiting);
    });
  }

  has(id: string): boolean {
    return this.#waiting.has(id);
  }

  all(): readonly Joining[] {
    return [...this.#waiting.values()];
  }

  /** Call once the node's admission is committed. */
  admitted(id: string): void {
    const waiting = this.#waiting.get(id);
    if (waiting === undefined) return;
    this.#admitted.set(id, { process: waiting.process, atMs: performance.now() });
    waiting.answer(undefined);
  }

  /** Rejects all pending requests, because the node is stopping. */
  close(): void {
    for (const waiting of [...this.#waiting.values()]) waiting.answer("the node is stopping");
  }

  #rivalOf({ id, process }: Joining): boolean {
    const nowMs = performance.now();
    for (const [known, { atMs }] of this.#admitted) {
      if (nowMs - atMs > ADMITTED_HOLDS_MS) this.#admitted.delete(known);
    }
    const rival = this.#waiting.get(id) ?? this.#admitted.get(id);
    return rival !== undefined && rival.process !== process;
  }
}
