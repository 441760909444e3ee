// Shares starts among queues by stride scheduling (Waldspurger 1995). A queue of weight 3 starts three tasks
// for each one from a queue of weight 1, regardless of their backlogs.

/** Maximum queues whose virtual time is tracked. An evicted queue is treated as new. */
const MAX_TRACKED_QUEUES = 8_192;

export class FairShare {
  /** Virtual time of each queue's next turn, least recently served first. */
  readonly #passes = new Map<string, number>();
  /** Virtual time of the last turn. Never decreases. */
  #currentPass = 0;

  /** The queue with the lowest pass goes next. An idle queue accumulates no credit. */
  passOf(queue: string): number {
    return Math.max(this.#passes.get(queue) ?? 0, this.#currentPass);
  }

  /** Records a turn, advancing the queue's virtual time by 1 / weight. */
  recordTurn(queue: string, weight: number): void {
    const pass = this.passOf(queue);
    this.#currentPass = pass;
    this.#passes.delete(queue);
    this.#passes.set(queue, pass + 1 / weight);
    if (this.#passes.size <= MAX_TRACKED_QUEUES) return;
    const [oldest] = this.#passes.keys();
    if (oldest !== undefined) this.#passes.delete(oldest);
  }
}
