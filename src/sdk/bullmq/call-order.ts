// Applies the calls of one BullMQ object in the order in which they were made, as its connection to Redis would.
// Transactions keep their order on the wire, but reads bypass the log, and some calls read before they write. Such a
// call waits for the earlier calls that it could overtake, and later calls wait for it.

export interface Call {
  /** "send" queues its transactions synchronously. "plan" reads first, and retries if what it read has changed. */
  readonly mode: "read" | "send" | "plan";
  /** The only job that it reads or changes. Undefined if it may concern any. */
  readonly jobId?: string | undefined;
  /** Plans of one kind for different jobs take the same steps, so they stay in order without waiting. */
  readonly kind?: string;
}

interface CallInFlight {
  readonly call: Call;
  readonly turn: number;
  readonly done: Promise<unknown>;
}

export class CallOrder {
  readonly #inFlight = {
    read: new Set<CallInFlight>(),
    send: new Set<CallInFlight>(),
    plan: new Set<CallInFlight>(),
  };
  readonly #ordersUnrelatedJobs: boolean;
  /** Resolves once the last send that had to wait has started. */
  #lastSendStarted: Promise<void> | undefined;
  #turn = 0;
  #isTurnEnding = false;

  /** @param ordersUnrelatedJobs false for a worker, whose jobs run independently of each other */
  constructor(ordersUnrelatedJobs: boolean) {
    this.#ordersUnrelatedJobs = ordersUnrelatedJobs;
  }

  /** Resolves once the calls so far have finished. */
  async drain(): Promise<void> {
    await Promise.all(
      Object.values(this.#inFlight).flatMap((calls) => [...calls].map(({ done }) => done)),
    );
  }

  /** @param ready what the call must wait for besides earlier calls. If it rejects, so does the call. */
  run<T>(call: Call, work: () => Promise<T>, ready?: Promise<unknown>): Promise<T> {
    const earlier = this.#earlierThan(call);
    if (ready !== undefined) earlier.push(ready);
    const isOrderedSend = call.mode === "send" && this.#ordersUnrelatedJobs;
    if (isOrderedSend && this.#lastSendStarted !== undefined) earlier.push(this.#lastSendStarted);
    let result: Promise<T>;
    if (earlier.length === 0) result = work();
    else {
      const start = Promise.all(earlier);
      result = start.then(work);
      if (isOrderedSend) this.#holdSendsUntil(start);
    }
    const calls = this.#inFlight[call.mode];
    const forget = (): boolean => calls.delete(inFlight);
    const inFlight = { call, turn: this.#currentTurn(), done: result.then(forget, forget) };
    calls.add(inFlight);
    return result;
  }

  #holdSendsUntil(start: Promise<unknown>): void {
    const release = (): void => {
      if (this.#lastSendStarted === started) this.#lastSendStarted = undefined;
    };
    const started = start.then(release, release);
    this.#lastSendStarted = started;
  }

  #earlierThan(call: Call): Promise<unknown>[] {
    const earlier: Promise<unknown>[] = [];
    for (const mode of ["read", "send", "plan"] as const) {
      if (mode === call.mode && mode !== "plan") continue;
      for (const other of this.#inFlight[mode])
        if (this.#mustFollow(call, other)) earlier.push(other.done);
    }
    return earlier;
  }

  /**
   * Calls that are made together keep their order exactly. Across turns of the event loop, only calls that affect
   * each other do, because otherwise a steady mix of reads and writes would run one at a time.
   */
  #mustFollow(call: Call, { call: other, turn }: CallInFlight): boolean {
    if (call.jobId !== undefined && call.jobId === other.jobId) return true;
    if (!this.#ordersUnrelatedJobs) return false;
    const isWide = call.jobId === undefined || other.jobId === undefined;
    if (turn === this.#turn) return isWide || call.kind === undefined || call.kind !== other.kind;
    const isWidePlan = ({ mode, jobId }: Call): boolean => mode === "plan" && jobId === undefined;
    return isWidePlan(call) || isWidePlan(other) || (isWide && call.mode === "read");
  }

  #currentTurn(): number {
    if (!this.#isTurnEnding) {
      this.#isTurnEnding = true;
      setImmediate(() => {
        this.#isTurnEnding = false;
        this.#turn += 1;
      });
    }
    return this.#turn;
  }
}
