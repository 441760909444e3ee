// Serializes runs of an action. Callers that arrive during a run share the next one.

export class SingleFlight {
  readonly #action: () => Promise<void>;
  #running: Promise<void> | undefined;
  #next: Promise<void> | undefined;

  /** @param action must handle its own errors if callers do not await the run */
  constructor(action: () => Promise<void>) {
    this.#action = action;
  }

  /** Returns a run that starts no earlier than this call. */
  run(): Promise<void> {
    if (this.#running === undefined) return this.#begin();
    this.#next ??= this.#running.then(
      () => this.#begin(),
      () => this.#begin(),
    );
    return this.#next;
  }

  #begin(): Promise<void> {
    this.#next = undefined;
    const run = this.#action().finally(() => {
      if (this.#running === run) this.#running = undefined;
    });
    this.#running = run;
    return run;
  }
}
