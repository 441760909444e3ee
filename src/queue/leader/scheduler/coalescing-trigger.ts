// Runs a callback once at the end of an event loop iteration, to batch that iteration's work.
export class CoalescingTrigger {
  readonly #callback: () => void;
  #scheduled: NodeJS.Immediate | undefined;
  #stopped = false;

  constructor(callback: () => void) {
    this.#callback = callback;
  }

  /** Schedules the callback. Requests within one iteration are coalesced. */
  request(): void {
    if (this.#stopped) return;
    this.#scheduled ??= setImmediate(() => {
      this.#scheduled = undefined;
      this.#callback();
    });
  }

  /** Cancels the callback permanently. */
  stop(): void {
    this.#stopped = true;
    clearImmediate(this.#scheduled);
  }
}
