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

type Mode = Call["mode"];

/** The modes that a call could overtake. */
const CONFLICTS: Readonly<Record<Mode, readonly Mode[]>> = {
  read: ["send", "plan"],
  send: ["read", "plan"],
  plan: ["read", "send", "plan"],
};

/** The calls that have joined a group since it was last waited for. The previous cohort counts as one more. */
interface Cohort {
  pending: number;
  done?: PromiseWithResolvers<void>;
}

/** Named groups of calls in flight. Waiting for a group takes constant time and memory, whatever its size. */
class Groups {
  readonly #latest = new Map<string, Cohort>();

  /** The groups that are not empty. */
  get names(): Iterable<string> {
    return this.#latest.keys();
  }

  /** Returns the function that leaves the group. */
  join(name: string): () => void {
    const latest = this.#latest.get(name);
    const cohort: Cohort =
      latest === undefined || latest.done !== undefined ? { pending: 0 } : latest;
    const leave = (): void => {
      cohort.pending -= 1;
      if (cohort.pending > 0) return;
      if (this.#latest.get(name) === cohort) this.#latest.delete(name);
      cohort.done?.resolve();
    };
    cohort.pending += latest?.done === undefined ? 1 : 2;
    void latest?.done?.promise.then(leave);
    this.#latest.set(name, cohort);
    return leave;
  }

  /** Resolves once the current members have left. Undefined if there are none. */
  done(name: string): Promise<void> | undefined {
    const cohort = this.#latest.get(name);
    return cohort && (cohort.done ??= Promise.withResolvers()).promise;
  }
}

export class CallOrder {
  readonly #byMode = new Groups();
  /** The calls that may concern any job. */
  readonly #wideByMode = new Groups();
  readonly #byJob = { read: new Groups(), send: new Groups(), plan: new Groups() };
  /** Sends that have not started yet. They are grouped by job, unless all jobs are ordered. */
  readonly #waitingSends = new Groups();
  /** The calls of this turn of the event loop, by kind or mode. */
  #turn: Groups | undefined;
  readonly #ordersUnrelatedJobs: boolean;

  /** @param ordersUnrelatedJobs false for a worker, whose jobs run independently of each other */
  constructor(ordersUnrelatedJobs: boolean) {
    this.#ordersUnrelatedJobs = ordersUnrelatedJobs;
  }

  /** Resolves once the calls so far have finished. */
  async drain(): Promise<void> {
    await Promise.all([...this.#byMode.names].flatMap((mode) => this.#byMode.done(mode) ?? []));
  }

  /** @param ready what the call must wait for besides earlier calls. If it rejects, so does the call. */
  run<T>(call: Call, work: () => Promise<T>, ready?: Promise<unknown>): Promise<T> {
    const { mode, jobId } = call;
    const sendGroup = mode !== "send" ? undefined : this.#ordersUnrelatedJobs ? "" : jobId;
    const earlierSends = sendGroup === undefined ? undefined : this.#waitingSends.done(sendGroup);
    const earlier = [ready, earlierSends, ...this.#earlierThan(call)].filter(
      (one) => one !== undefined,
    );
    let result: Promise<T>;
    if (earlier.length === 0) result = work();
    else {
      const start = Promise.all(earlier);
      result = start.then(work);
      if (sendGroup !== undefined) leaveAfter(start, [this.#waitingSends.join(sendGroup)]);
    }
    leaveAfter(result, [
      this.#byMode.join(mode),
      jobId === undefined ? this.#wideByMode.join(mode) : this.#byJob[mode].join(jobId),
      ...(this.#ordersUnrelatedJobs ? [this.#currentTurn().join(turnGroupOf(call))] : []),
    ]);
    return result;
  }

  /**
   * Calls that are made together keep their order exactly. Across turns of the event loop, only calls that affect
   * each other do, because otherwise a steady mix of reads and writes would run one at a time.
   */
  #earlierThan(call: Call): (Promise<void> | undefined)[] {
    const { mode, jobId } = call;
    const modes = CONFLICTS[mode];
    const earlier = jobId === undefined ? [] : modes.map((other) => this.#byJob[other].done(jobId));
    if (!this.#ordersUnrelatedJobs) return earlier;
    if (jobId === undefined && mode !== "send")
      return modes.map((other) => this.#byMode.done(other));
    earlier.push(this.#wideByMode.done("plan"));
    if (mode === "read") earlier.push(this.#wideByMode.done("send"));
    const turn = this.#currentTurn();
    for (const name of turn.names) if (name !== turnGroupOf(call)) earlier.push(turn.done(name));
    return earlier;
  }

  #currentTurn(): Groups {
    if (this.#turn === undefined) setImmediate(() => (this.#turn = undefined));
    return (this.#turn ??= new Groups());
  }
}

function turnGroupOf({ mode, kind }: Call): string {
  return mode === "plan" ? (kind ?? mode) : mode;
}

function leaveAfter(promise: Promise<unknown>, memberships: readonly (() => void)[]): void {
  const leaveAll = (): void => {
    for (const leave of memberships) leave();
  };
  promise.then(leaveAll, leaveAll);
}
