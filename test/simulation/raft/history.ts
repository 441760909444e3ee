// Records when each client operation on a register was invoked, when it returned, and its value. Times are
// positions in a total order, so no two are equal.

export interface Operation {
  readonly kind: "read" | "write";
  readonly key: number;
  /** The value written or read. `NEVER_WRITTEN` if a read found nothing. */
  readonly value: number;
  readonly invokedAt: number;
  /** Infinity if the outcome is unknown. The operation may then take effect at any later time, or never. */
  readonly returnedAt: number;
}

/** Value of a register before its first write. */
export const NEVER_WRITTEN = 0;

/** An operation that has been invoked and has not returned. */
export interface PendingOperation {
  readonly kind: "read" | "write";
  readonly key: number;
  /** The value to write. */
  readonly value: number;
  readonly invokedAt: number;
}

/** The operations of all clients. One history per key, since registers are independent. */
export class History {
  readonly #byKey = new Map<number, Operation[]>();
  readonly #pending = new Set<PendingOperation>();
  #order = 0;
  #completed = 0;
  #unknown = 0;

  get completed(): number {
    return this.#completed;
  }

  get unknown(): number {
    return this.#unknown;
  }

  invokeWrite(key: number, value: number): PendingOperation {
    return this.#invoke("write", key, value);
  }

  invokeRead(key: number): PendingOperation {
    return this.#invoke("read", key, NEVER_WRITTEN);
  }

  /**
   * Records that the operation took effect between its invocation and now. For a read, `value` is the result.
   */
  succeed(pending: PendingOperation, value = pending.value): void {
    this.#pending.delete(pending);
    this.#order += 1;
    this.#completed += 1;
    this.#add({ ...pending, value, returnedAt: this.#order });
  }

  /** Records that the operation did not and will not take effect. */
  fail(pending: PendingOperation): void {
    this.#pending.delete(pending);
  }

  /** Records an unknown outcome. A read without a response constrains nothing and is omitted. */
  abandon(pending: PendingOperation): void {
    this.#pending.delete(pending);
    this.#unknown += 1;
    if (pending.kind === "write") this.#add({ ...pending, returnedAt: Infinity });
  }

  /** Returns the histories by key, in order of first use. Pending operations get an unknown outcome. */
  finish(): readonly (readonly [number, readonly Operation[]])[] {
    for (const pending of [...this.#pending]) this.abandon(pending);
    return [...this.#byKey];
  }

  #invoke(kind: "read" | "write", key: number, value: number): PendingOperation {
    this.#order += 1;
    const pending = { kind, key, value, invokedAt: this.#order };
    this.#pending.add(pending);
    return pending;
  }

  #add(operation: Operation): void {
    const operations = this.#byKey.get(operation.key);
    if (operations === undefined) this.#byKey.set(operation.key, [operation]);
    else operations.push(operation);
  }
}
