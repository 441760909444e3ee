// Follows the parallel branches of a handler, or of a step's function, and finds the names that they share.
//
// JavaScript does not identify branches, so each call is attributed to the outcome that preceded it. Two calls of a name
// have a fixed order if the first was made on the path of outcomes that led to the second. Otherwise they are *shared*:
// another order of outcomes would exchange their numbers. A limiter can make the calls of several branches look like one
// path, so in a fan-out every repeated name is shared, unless it appears to contain an ID.
import { afterMicrotasks } from "../builtins.js";
import { shortDigest } from "../mesh-requests.js";
import { type Call, isStep } from "../replay/calls.js";
import type { Turns } from "../replay/turns.js";
import { unobserved } from "../steps/timer-hook.js";
import { kindOf } from "./blame.js";

export const HAS_ID = /[\d:@./]/;

/** The calls that followed one outcome, or one completion of I/O. */
export interface Reaction {
  readonly parent: Reaction | undefined;
  readonly depth: number;
  /** The call whose outcome arrived last. Undefined at the start of the branches. */
  readonly cause: BranchCall | undefined;
  /** Set if something other than that outcome has started it. */
  readonly trigger?: Call["trigger"];
}

export class BranchCall {
  isShared = false;
  #id: string | undefined;

  /** @param previous the previous call of its name, unless the branches have joined since */
  constructor(
    readonly call: Call,
    readonly name: string,
    readonly reaction: Reaction,
    readonly previous: BranchCall | undefined,
  ) {}

  /** The same in every run. */
  get id(): string {
    return (this.#id ??= idOf(this.call));
  }
}

export function idOf(call: Call): string {
  return shortDigest(call.identity ?? call.key);
}

export interface BranchListener {
  /** Only one branch is left. */
  onJoin(): void;
  /** The outermost combinator has settled. */
  onSettled(): void;
  onCall(call: Call): void;
  onParallel(): void;
  onShared(call: BranchCall): void;
}

export class Branches {
  /** The calls whose outcome has not arrived. */
  readonly open = new Map<Call, BranchCall>();
  /** Whether there have been several branches since the last join. */
  isParallel = false;
  /** Whether one of them has made its combinator reject. */
  hasFailed = false;
  /** The number of joins so far. */
  section = 0;
  readonly #turns: Turns;
  readonly #listener: BranchListener;
  /** The latest call of each name, in the order in which the names first appeared. */
  readonly #latest = new Map<string, BranchCall>();
  #root: Reaction = { parent: undefined, depth: 0, cause: undefined };
  #current = this.#root;
  #currentTurn = 0;
  /** The names without an ID in the current reaction. */
  #names = new Set<string>();
  /** The pending combinators, each with the names that its members called first. */
  readonly #combinators = new Set<{ readonly size: number; readonly names: Set<string> }>();
  #mayJoin = false;
  /** A limiter may start the members of a combinator in microtasks, which is not I/O. */
  isStarting = false;

  constructor(turns: Turns, listener: BranchListener) {
    this.#turns = turns;
    this.#listener = listener;
  }

  get hasOpenSteps(): boolean {
    for (const call of this.open.keys()) if (isStep(call)) return true;
    return false;
  }

  get hasCombinator(): boolean {
    return this.#combinators.size > 0;
  }

  /** Whether several branches appear to run the same code. */
  get isFanOut(): boolean {
    for (const { size, names } of this.#combinators) if (size > names.size) return true;
    return false;
  }

  /** Whether this name, by default any, has been called since the last join. */
  has(name?: string): boolean {
    return name === undefined ? this.#latest.size > 0 : this.#latest.has(name);
  }

  /** Whether the first name first appeared after the second. */
  isDownstream(name: string, other: string): boolean {
    const names = [...this.#latest.keys()];
    return names.indexOf(name) > names.indexOf(other);
  }

  isRepeated(name: string): boolean {
    return this.#latest.get(name)?.previous !== undefined;
  }

  /** Called for `Promise.all` and `Promise.allSettled`, whose members may be branches that have no open call. */
  onCombinator(result: Promise<unknown>, members: readonly unknown[] | undefined): void {
    this.joinIfAlone();
    const combinator = { size: members?.length ?? Infinity, names: this.#names };
    this.#combinators.add(combinator);
    if (this.#latest.size > 0) this.#setParallel();
    else {
      this.isStarting = true;
      afterMicrotasks(() => (this.isStarting = false));
    }
    const onSettled = (): void => {
      this.#combinators.delete(combinator);
      if (this.hasCombinator) return;
      this.#mayJoin = true;
      this.#listener.onSettled();
    };
    result.then(onSettled, () => {
      this.hasFailed = true;
      // The other branches continue. Any other thenable could start its work again.
      void unobserved
        .allSettled(members?.filter((one) => one instanceof Promise) ?? [])
        .then(onSettled);
    });
  }

  onCall(call: Call): void {
    this.joinIfAlone();
    this.#listener.onCall(call);
    if (this.#combinators.size > 0 || this.#latest.size > 0) this.#setParallel();
    const reaction = this.#reactionTo(call);
    const name = call.name ?? call.key;
    const previous = this.#latest.get(name);
    const added = new BranchCall(call, name, reaction, previous);
    this.#latest.set(name, added);
    this.open.set(call, added);
    if (call.trigger !== "task" && !HAS_ID.test(name)) this.#names.add(name);
    const mayBeQueued =
      previous !== undefined &&
      (previous.reaction !== reaction || reaction.cause !== undefined) &&
      !HAS_ID.test(name) &&
      this.isFanOut;
    for (let one = previous; one?.isShared === false; one = one.previous) {
      if (!mayBeQueued && descendsFrom(reaction, one.reaction)) break;
      this.#share(one);
    }
    if (previous?.isShared === true || this.#followsItem(added)) this.#share(added);
  }

  onDelivered(call: Call): BranchCall | undefined {
    const cause = this.open.get(call);
    this.open.delete(call);
    this.#current = reactionAfter(cause?.reaction ?? this.#root, cause);
    this.#names = new Set();
    this.#mayJoin = true;
    return cause;
  }

  /** One wait may stay open alongside a sequence, such as that for a cancellation. */
  joinIfAlone(): void {
    const mayJoin = this.#mayJoin;
    this.#mayJoin = false;
    if (!mayJoin || this.#combinators.size > 0 || this.open.size > 1 || this.hasOpenSteps) return;
    this.#listener.onJoin();
    this.#current = this.#root = { parent: undefined, depth: 0, cause: undefined };
    this.#latest.clear();
    this.isParallel = this.hasFailed = false;
    this.section += 1;
  }

  /** Every branch that has run the previous step may reach this name, although only one has so far. */
  #followsItem({ name, reaction: { cause } }: BranchCall): boolean {
    if (cause === undefined || this.hasFailed || HAS_ID.test(name) || !this.isFanOut) return false;
    if (HAS_ID.test(cause.name)) {
      for (const other of this.#latest.keys())
        if (other !== cause.name && kindOf(other) === kindOf(cause.name)) return true;
      return this.isRepeated(cause.name);
    }
    const last = this.#latest.get(cause.name);
    return last !== undefined && (last.isShared || last.previous?.reaction === last.reaction);
  }

  #reactionTo({ trigger }: Call): Reaction {
    if (
      trigger !== undefined &&
      !this.isStarting &&
      (this.isParallel || this.#current !== this.#root) &&
      this.#currentTurn !== this.#turns.number
    ) {
      const mayBeAnyBranch = this.#combinators.size > 0 || this.hasOpenSteps;
      const parent = mayBeAnyBranch ? this.#root : this.#current;
      this.#current = { ...reactionAfter(parent, this.#current.cause), trigger };
    }
    this.#currentTurn = this.#turns.number;
    return this.#current;
  }

  #setParallel(): void {
    if (this.isParallel) return;
    this.isParallel = true;
    this.#listener.onParallel();
  }

  #share(call: BranchCall): void {
    call.isShared = true;
    this.#listener.onShared(call);
  }
}

function reactionAfter(parent: Reaction, cause: BranchCall | undefined): Reaction {
  return { parent, depth: parent.depth + 1, cause };
}

function descendsFrom(reaction: Reaction, ancestor: Reaction): boolean {
  let one: Reaction | undefined = reaction;
  while (one !== undefined && one.depth > ancestor.depth) one = one.parent;
  return one === ancestor;
}
