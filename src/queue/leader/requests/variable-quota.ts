// Limits the number and the total size of each queue's variables. The leader checks them before it proposes a write,
// from totals that it reads periodically, so a queue can exceed a limit by the writes of one interval.
import { QueueError } from "../../../contract/errors.js";
import { VARIABLE_LIMITS } from "../../../contract/input/variable-rules.js";

const REFRESH_INTERVAL_MS = 500;

export interface QuotaLimits {
  readonly perQueue: number;
  readonly bytesPerQueue: number;
}

export interface QuotaReader {
  /** The queues whose variables have reached a limit. Rejects while Redis is unavailable. */
  queuesOverQuota?(limits: QuotaLimits): Promise<readonly string[]>;
}

export class VariableQuota {
  readonly #reader: QuotaReader;
  readonly #monotonicMs: () => number;
  readonly #limits: QuotaLimits;
  #fullQueues: ReadonlySet<string> = new Set();
  #nextRefreshMs = 0;

  constructor(
    reader: QuotaReader,
    monotonicMs: () => number,
    limits: QuotaLimits = VARIABLE_LIMITS,
  ) {
    this.#reader = reader;
    this.#monotonicMs = monotonicMs;
    this.#limits = limits;
  }

  /** Call it for a write that may add to the queue's variables. @throws QueueError "too_many_items" */
  check(queue: string): void {
    if (this.#monotonicMs() >= this.#nextRefreshMs) void this.#refresh();
    if (!this.#fullQueues.has(queue)) return;
    const { perQueue, bytesPerQueue } = this.#limits;
    const message = `queue ${queue} has reached its limit of ${perQueue} variables or ${bytesPerQueue} bytes: delete some, or the tasks that own them`;
    throw new QueueError("too_many_items", message, { field: "queue" });
  }

  async #refresh(): Promise<void> {
    this.#nextRefreshMs = Infinity;
    try {
      this.#fullQueues = new Set(await this.#reader.queuesOverQuota?.(this.#limits));
    } catch {
      // Redis is unavailable, so no write succeeds anyway.
    }
    this.#nextRefreshMs = this.#monotonicMs() + REFRESH_INTERVAL_MS;
  }
}
