// Runs a callback once at the end of an event loop iteration, to batch that iteration's work.
export class CoalescingTrigger {
  readonly #run: () => void;
  #due: NodeJS.Immediate | undefined;
  #stopped = false;

  constructor(run: () => void) {
    this.#run = run;
  }

  /** Schedules the callback. Requests within one iteration are coalesced. */
  request(): void {
    if (this.#stopped) return;
    this.#due ??= setImmediate(() => {
      this.#due = undefined;
      this.#run();
    });
  }

  /** Cancels the callback permanently. */
  stop(): void {
    this.#stopped = true;
    clearImmediate(this.#due);
  }
}
