// Holds pending join requests. Each is admitted, or times out with the reason for the delay. Two processes with
// the same name are never both admitted.
import { QueueError } from "../../contract/errors.js";

/** How long a request waits for admission before the obstacle is returned. */
const WAIT_TIMEOUT_MS = 2_000;
/** While an admitted process starts, no other is admitted under its name for this long. */
const NAME_RESERVED_MS = 10_000;
/** Further pending requests are rejected. */
const MAX_JOINS = 256;

export interface JoinRequest {
  readonly id: string;
  readonly address: string;
  /** Distinguishes two processes with the same name. */
  readonly process: string;
}

interface PendingJoin extends JoinRequest {
  respond(reason: string | undefined): void;
}

export class JoinRequests {
  readonly #waiting = new Map<string, PendingJoin>();
  readonly #admitted = new Map<string, { readonly process: string; readonly atMs: number }>();

  /**
   * Resolves with undefined once admitted, or else with the obstacle.
   * @throws QueueError "overloaded"
   */
  add(request: JoinRequest, describeObstacle: () => string): Promise<string | undefined> {
    const conflict = this.#hasConflict(request);
    if (conflict) return Promise.resolve(`another process is joining as ${request.id}`);
    if (this.#waiting.size >= MAX_JOINS && !this.#waiting.has(request.id)) {
      throw new QueueError("overloaded", "too many pending join requests", {
        retryAfterMs: WAIT_TIMEOUT_MS,
      });
    }
    // The same process is retrying, so it did not get the first response.
    this.#waiting.get(request.id)?.respond("superseded by a newer request from the same process");
    return new Promise((resolve) => {
      const timer = setTimeout(() => waiting.respond(describeObstacle()), WAIT_TIMEOUT_MS);
      const waiting: PendingJoin = {
        ...request,
        respond: (reason) => {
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

  all(): readonly JoinRequest[] {
    return [...this.#waiting.values()];
  }

  /** Call once the node's admission is committed. */
  markAdmitted(id: string): void {
    const waiting = this.#waiting.get(id);
    if (waiting === undefined) return;
    this.#admitted.set(id, { process: waiting.process, atMs: performance.now() });
    waiting.respond(undefined);
  }

  /** Rejects all pending requests, because the node is stopping. */
  close(): void {
    for (const waiting of [...this.#waiting.values()]) waiting.respond("the node is stopping");
  }

  #hasConflict({ id, process }: JoinRequest): boolean {
    const nowMs = performance.now();
    for (const [admittedId, { atMs }] of this.#admitted) {
      if (nowMs - atMs > NAME_RESERVED_MS) this.#admitted.delete(admittedId);
    }
    const conflict = this.#waiting.get(id) ?? this.#admitted.get(id);
    return conflict !== undefined && conflict.process !== process;
  }
}
