// The promise of a `ctx` call. It can tell when all that waited for it were races that another call has won.
//
// `await` and the combinators first read a promise's `constructor`. If that is `Promise`, `await` subscribes unseen,
// whereas `Promise.race` and `Promise.any` call `then`, with the same resolve function for every member.

type Reaction<Input, Output> = ((input: Input) => Output | PromiseLike<Output>) | null | undefined;

/** The functions of combinators that a `ctx` call has called. */
const calledFunctions = new WeakSet<object>();

export class CallPromise<Value> extends Promise<Value> {
  static {
    void Object.defineProperty(this.prototype, "constructor", {
      get(this: object): PromiseConstructor {
        if (#awaits in this) {
          this.#awaits += 1;
          this.#onSubscribed?.();
        }
        return Promise;
      },
    });
  }

  readonly resolve: (value: Value) => void;
  readonly #reject: (error: unknown) => void;
  readonly #onSubscribed: (() => void) | undefined;
  /** The reads of `constructor` that no combinator has followed up. */
  #awaits = 0;
  /** Each returns whether a subscriber has lost interest, which is permanent unless it is a derived promise. */
  #subscribers: (() => boolean)[] | undefined;

  constructor(onSubscribed?: () => void) {
    let resolve!: (value: Value) => void;
    let reject!: (error: unknown) => void;
    super((...functions) => ([resolve, reject] = functions));
    this.resolve = resolve;
    this.#reject = reject;
    this.#onSubscribed = onSubscribed;
  }

  /** Whether it has subscribers, and none of them still waits for it. */
  get isAbandoned(): boolean {
    if (this.#awaits > 0 || this.#subscribers === undefined) return false;
    // The newest is the most likely to be waiting.
    return this.#subscribers.findLast((hasLeft) => !hasLeft()) === undefined;
  }

  override then<Fulfilled = Value, Rejected = never>(
    onFulfilled?: Reaction<Value, Fulfilled>,
    onRejected?: Reaction<unknown, Rejected>,
  ): Promise<Fulfilled | Rejected> {
    const derived = new CallPromise<Fulfilled | Rejected>(this.#onSubscribed);
    const subscribers = (this.#subscribers ??= []);
    if (this.#awaits > 0 && onFulfilled && onRejected) {
      this.#awaits -= 1;
      const isDecided = (): boolean =>
        calledFunctions.has(onFulfilled) || calledFunctions.has(onRejected);
      subscribers.push(() => isDecided() || derived.isAbandoned);
      this.#subscribe(noting(onFulfilled), noting(onRejected)).then(
        derived.resolve,
        derived.#reject,
      );
    } else {
      subscribers.push(() => derived.isAbandoned);
      this.#subscribe(onFulfilled, onRejected).then(derived.resolve, derived.#reject);
    }
    return derived;
  }

  reject(error: unknown): void {
    this.#reject(error);
  }

  /** Rejects without an `unhandledRejection`, which would terminate the worker if the handler awaits it later. */
  rejectQuietly(error: unknown): void {
    void this.#subscribe(undefined, () => undefined);
    this.#reject(error);
  }

  /** The native `then` also reads `constructor`. */
  #subscribe<Fulfilled, Rejected>(
    onFulfilled: Reaction<Value, Fulfilled>,
    onRejected: Reaction<unknown, Rejected>,
  ): Promise<Fulfilled | Rejected> {
    const awaits = this.#awaits;
    const result = super.then(onFulfilled, onRejected);
    this.#awaits = awaits;
    return result;
  }
}

function noting<Input, Output>(reaction: (input: Input) => Output): (input: Input) => Output {
  return (input) => {
    calledFunctions.add(reaction);
    return reaction(input);
  };
}
