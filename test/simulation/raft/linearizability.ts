// Checks whether a register's history is linearizable, using the search of Wing and Gong (1993) with Lowe's
// pruning (2017). A configuration (a set of linearized operations and the resulting state) is never searched
// twice. The linked list of calls and returns is also Lowe's.
import { NEVER_WRITTEN, type Operation } from "./history.js";

export type Verdict =
  | { readonly kind: "linearizable"; readonly steps: number }
  | {
      readonly kind: "violation";
      readonly steps: number;
      /** The operation that could not be linearized in the longest attempt. */
      readonly stuckAt: Operation;
      /** The operations that this attempt had linearized, in order. */
      readonly linearized: readonly Operation[];
    }
  /** The search reached its step limit without a result. */
  | { readonly kind: "undecided"; readonly steps: number };

/** Step limit of the search. A typical history needs a few hundred steps. */
export const DEFAULT_MAX_STEPS = 2_000_000;

class Node {
  previous: Node | undefined;
  next: Node | undefined;
  constructor(
    readonly operation: Operation | undefined,
    readonly id: number,
    readonly kind: "head" | "call" | "return",
    /** The return that belongs to a call. */
    readonly match: Node | undefined,
  ) {}
}

interface Configuration {
  readonly linearized: Uint32Array;
  readonly state: number;
}

/** A search state and the writes that may come next. */
interface Frame {
  readonly candidates: readonly Node[];
  tried: number;
  /** The calls that led to this state, for backtracking. */
  readonly calls: readonly Node[];
  readonly stateBefore: number;
}

/** Checks one register's history. Operations may be in any order, but written values must be unique. */
export const checkRegister = (
  history: readonly Operation[],
  maxSteps: number = DEFAULT_MAX_STEPS,
): Verdict => new Search(history).run(maxSteps);

/**
 * Shrinks the search without changing its result, given that values are unique. A write of unknown outcome
 * whose value was never read is omitted: no read falls between it and the next write, so a linearization holds
 * with or without it. A write whose value was read took effect before the first such read returned.
 */
const tighten = (
  history: readonly Operation[],
  firstReadAt: ReadonlyMap<number, number>,
): readonly Operation[] => {
  const result: Operation[] = [];
  for (const operation of history) {
    const { kind, value, invokedAt, returnedAt } = operation;
    const readAt = firstReadAt.get(value);
    if (kind === "write" && readAt !== undefined && readAt > invokedAt && readAt < returnedAt) {
      result.push({ ...operation, returnedAt: readAt });
    } else if (kind === "read" || returnedAt !== Infinity || readAt !== undefined) {
      result.push(operation);
    }
  }
  return result;
};

/** When the first read of each value returned. */
const firstReads = (history: readonly Operation[]): ReadonlyMap<number, number> => {
  const firstReadAt = new Map<number, number>();
  for (const { kind, value, returnedAt } of history) {
    if (kind === "write") continue;
    firstReadAt.set(value, Math.min(returnedAt, firstReadAt.get(value) ?? Infinity));
  }
  return firstReadAt;
};

/**
 * Branches only on writes whose value was read. A read of the current value can always come next, because it
 * changes nothing. A write that was never read can always come just before another write.
 */
class Search {
  readonly #head = new Node(undefined, -1, "head", undefined);
  readonly #linearized: Uint32Array;
  readonly #visited = new Map<number, Configuration[]>();
  readonly #firstReads: ReadonlyMap<number, number>;
  #state = NEVER_WRITTEN;
  #furthest: { stuckAt: Operation; linearized: readonly Operation[] } | undefined;

  constructor(fullHistory: readonly Operation[]) {
    this.#firstReads = firstReads(fullHistory);
    const history = tighten(fullHistory, this.#firstReads);
    this.#linearized = new Uint32Array(Math.ceil(history.length / 32));
    const nodes = history.flatMap((operation, id) => {
      const returned = new Node(operation, id, "return", undefined);
      return [
        { at: operation.invokedAt, node: new Node(operation, id, "call", returned) },
        { at: operation.returnedAt, node: returned },
      ];
    });
    // A tie counts as overlap: the call goes first.
    nodes.sort((left, right) =>
      left.at === right.at
        ? Number(left.node.kind === "return") - Number(right.node.kind === "return")
        : left.at < right.at
          ? -1
          : 1,
    );
    let last = this.#head;
    for (const { node } of nodes) {
      last.next = node;
      node.previous = last;
      last = node;
    }
  }

  run(maxSteps: number): Verdict {
    const stack: Frame[] = [this.#createFrame(this.#takeReads(), NEVER_WRITTEN)];
    let steps = 0;
    while (this.#head.next !== undefined) {
      steps += 1;
      if (steps > maxSteps) return { kind: "undecided", steps };
      const frame = stack.at(-1);
      if (frame === undefined) {
        if (this.#furthest === undefined)
          throw new Error("the search failed without recording a dead end");
        return { kind: "violation", steps, ...this.#furthest };
      }
      const candidate = frame.candidates[frame.tried];
      frame.tried += 1;
      if (candidate === undefined) {
        this.#recordDeadEnd(stack);
        stack.pop();
        this.#undo(frame.calls, frame.stateBefore);
        continue;
      }
      const stateBefore = this.#state;
      const calls = this.#linearize(candidate);
      if (this.#isNew()) stack.push(this.#createFrame(calls, stateBefore));
      else this.#undo(calls, stateBefore);
    }
    return { kind: "linearizable", steps };
  }

  /** Yields the calls that may come next: those before the first remaining return. */
  *#available(): Generator<Node> {
    let node = this.#head.next;
    while (node?.kind === "call") {
      yield node;
      node = node.next;
    }
  }

  #createFrame(calls: readonly Node[], stateBefore: number): Frame {
    const candidates: Node[] = [];
    let unreadWrite: Node | undefined;
    for (const call of this.#available()) {
      if (call.operation?.kind !== "write") continue;
      if (this.#wasRead(call)) candidates.push(call);
      else unreadWrite ??= call;
    }
    // Tries the write that returns earliest first.
    const deadline = (call: Node): number => call.operation?.returnedAt ?? Infinity;
    candidates.sort((left, right) => (deadline(left) < deadline(right) ? -1 : 1));
    if (unreadWrite !== undefined) candidates.push(unreadWrite);
    return { candidates, tried: 0, calls, stateBefore };
  }

  #wasRead(call: Node): boolean {
    return this.#firstReads.has(call.operation?.value ?? NEVER_WRITTEN);
  }

  /**
   * Linearizes the available unread writes, then `write`, then the reads of its value. Returns them in that
   * order.
   */
  #linearize(write: Node): readonly Node[] {
    const calls = this.#takeAll(
      (call) => call !== write && call.operation?.kind === "write" && !this.#wasRead(call),
    );
    this.#take(write);
    this.#state = write.operation?.value ?? NEVER_WRITTEN;
    return [...calls, write, ...this.#takeReads()];
  }

  #takeReads(): readonly Node[] {
    return this.#takeAll(
      ({ operation }) => operation?.kind === "read" && operation.value === this.#state,
    );
  }

  /** Takes matching calls until none is left, because taking one may make others available. */
  #takeAll(matches: (call: Node) => boolean): readonly Node[] {
    const taken: Node[] = [];
    for (;;) {
      let found: Node | undefined;
      for (const call of this.#available()) {
        if (!matches(call)) continue;
        found = call;
        break;
      }
      if (found === undefined) return taken;
      this.#take(found);
      taken.push(found);
    }
  }

  #take(call: Node): void {
    this.#toggleLinearized(call.id);
    lift(call);
  }

  #undo(calls: readonly Node[], stateBefore: number): void {
    for (const call of calls.toReversed()) {
      this.#toggleLinearized(call.id);
      unlift(call);
    }
    this.#state = stateBefore;
  }

  #isNew(): boolean {
    const state = this.#state;
    let hash = state | 0;
    for (const word of this.#linearized) hash = Math.imul(hash ^ word, 0x9e3779b1) ^ (hash >>> 15);
    const known = this.#visited.get(hash);
    const configuration = { linearized: this.#linearized.slice(), state };
    if (known === undefined) {
      this.#visited.set(hash, [configuration]);
      return true;
    }
    for (const other of known) {
      if (other.state === state && isSameBitset(other.linearized, this.#linearized)) return false;
    }
    known.push(configuration);
    return true;
  }

  #toggleLinearized(id: number): void {
    const word = id >>> 5;
    this.#linearized[word] = (this.#linearized[word] ?? 0) ^ (1 << (id & 31));
  }

  #recordDeadEnd(stack: readonly Frame[]): void {
    const linearized = stack.flatMap(({ calls }) =>
      calls.flatMap(({ operation }) => operation ?? []),
    );
    if (linearized.length < (this.#furthest?.linearized.length ?? 0)) return;
    let node = this.#head.next;
    while (node?.kind === "call") node = node.next;
    if (node?.operation !== undefined) this.#furthest = { stuckAt: node.operation, linearized };
  }
}

const lift = (call: Node): void => {
  for (const node of [call, call.match]) {
    if (node === undefined) continue;
    if (node.previous !== undefined) node.previous.next = node.next;
    if (node.next !== undefined) node.next.previous = node.previous;
  }
};

const unlift = (call: Node): void => {
  for (const node of [call.match, call]) {
    if (node === undefined) continue;
    if (node.previous !== undefined) node.previous.next = node;
    if (node.next !== undefined) node.next.previous = node;
  }
};

const isSameBitset = (left: Uint32Array, right: Uint32Array): boolean => {
  for (let at = 0; at < left.length; at += 1) if (left[at] !== right[at]) return false;
  return true;
};
