// Matches the children that a replay submits without a key to the existing children.
//
// A child's ID derives from its position, which a deploy or a parallel branch can shift. A replay therefore
// reads the existing children first. A call gets the child that has the same data. If there is none, its data
// may differ in every run, so it *assumes* the child at its own position. Other calls, or the task's recorded
// steps, can contradict that assumption. See docs/internals/decisions/0015-deterministic-child-ids.md.
import { warnAboutChangedChild } from "../../contract/task-types/warnings.js";
import { type ExistingChild, shortDigest } from "./mesh-requests.js";

/** If there are more children, all are identified by their position alone. */
const MAX_CHILDREN_READ = 10_000;
/** Range of the number of children read in one batch. Reading stops when none of a batch exists. */
const MIN_READ_BATCH = 4;
const MAX_READ_BATCH = 64;

export interface Submission {
  /** The call's position among the submissions of its type, starting at 1. */
  readonly position: number;
  readonly dataJson: string;
  /** The call's `uniqueKey` may have matched another task, which leaves no child at its position. */
  readonly mayBeDeduplicated: boolean;
  /** The number of outcomes that the handler had received when it made the call. */
  readonly deliveriesBefore: number;
}

export interface Placement<Call> {
  readonly position: number;
  readonly exists: boolean;
  /** A call that had assumed this child, and must be submitted at another position. */
  readonly displaced?: { readonly call: Call; readonly position: number } | undefined;
}

/** What the task's recorded steps show about the run that created a child. */
export interface Evidence<Call> {
  /** Whether the call follows something that happened after the child was created. */
  isLater(call: Call, child: ExistingChild): boolean;
  /** Whether the earlier run continued after the child without another submission. */
  wasLast(child: ExistingChild): boolean;
  /**
   * Called when an assumption is contradicted. Returns true to continue regardless. Otherwise it stops the run.
   * @param fingerprint the same in each replay, unless randomness caused the contradiction
   */
  tolerates(fingerprint: string): boolean;
}

type ReadChildren = (positions: readonly number[]) => Promise<readonly (ExistingChild | null)[]>;

interface PendingCall<Call> {
  readonly call: Call;
  readonly digest: string;
  placement?: Placement<Call> | undefined;
}

/** The children of one type, in one step or outside steps. */
export class ChildMatching<Call extends Submission> {
  readonly #type: string;
  readonly #evidence: Evidence<Call>;
  readonly #firstPosition: number;
  readonly #read: ReadChildren;
  readonly #existing = new Map<number, ExistingChild>();
  /** The positions of the existing children that no call has matched, by the digest of their data. */
  readonly #unmatched = new Map<string, Set<number>>();
  /** The positions of the existing children that no call has matched or assumed. */
  readonly #unclaimed = new Set<number>();
  readonly #assumed = new Map<number, Call>();
  readonly #claimed = new Set<number>();
  /** Each match of a call to a child at another position. */
  readonly #moves: string[] = [];
  readonly #pending: PendingCall<Call>[] = [];
  /** The positions of calls that failed before they were placed. No other call may assume their children. */
  readonly #failedPositions: number[] = [];
  #loaded: Promise<void> | undefined;
  #lastPosition = 0;
  #toleratesContradictions = false;
  #isComplete = false;

  /** @param firstPosition the position of its first call */
  constructor(type: string, firstPosition: number, read: ReadChildren, evidence: Evidence<Call>) {
    this.#type = type;
    this.#firstPosition = firstPosition;
    this.#evidence = evidence;
    this.#read = read;
  }

  /** Returns undefined if the run has been stopped. Calls in the same microtask are placed together. */
  async place(call: Call): Promise<Placement<Call> | undefined> {
    const pending: PendingCall<Call> = { call, digest: shortDigest(call.dataJson) };
    this.#pending.push(pending);
    try {
      await (this.#loaded ??= this.#load());
    } catch (error) {
      // These calls fail, and the next one reads again.
      this.#loaded = undefined;
      for (const failedEntry of this.#pending.splice(0))
        this.#failedPositions.push(failedEntry.call.position);
      throw error;
    }
    for (const position of this.#failedPositions.splice(0)) this.#claim(position);
    const batch = this.#pending.splice(0);
    if (!this.#placeAll(batch)) for (const entry of batch) entry.placement = undefined;
    return pending.placement;
  }

  async #load(): Promise<void> {
    for (
      let next = this.#firstPosition, size = MIN_READ_BATCH;
      this.#existing.size <= MAX_CHILDREN_READ;
    ) {
      const children = await this.#read(Array.from({ length: size }, (_, offset) => next + offset));
      for (const [offset, child] of children.entries())
        if (child !== null) this.#add(next + offset, child);
      this.#isComplete = this.#lastPosition < next;
      if (this.#isComplete) return;
      next += size;
      size = this.#lastPosition >= next - 1 ? Math.min(2 * size, MAX_READ_BATCH) : MIN_READ_BATCH;
    }
  }

  #add(position: number, child: ExistingChild): void {
    this.#existing.set(position, child);
    this.#unclaimed.add(position);
    const positions = this.#unmatched.get(child.digest) ?? new Set();
    this.#unmatched.set(child.digest, positions.add(position));
    this.#lastPosition = Math.max(this.#lastPosition, position);
  }

  #placeAll(batch: readonly PendingCall<Call>[]): boolean {
    const unplaced = (): PendingCall<Call>[] =>
      batch.filter((entry) => entry.placement === undefined);
    for (const entry of batch) entry.placement = this.#matchSamePosition(entry);
    for (const entry of unplaced()) entry.placement = this.#matchOtherPosition(entry);
    const rest = unplaced();
    for (const entry of rest) entry.placement = this.#placeUnmatched(entry.call);
    if (batch.length === 0 || this.#toleratesContradictions || !this.#isContradicted(rest))
      return true;
    this.#toleratesContradictions = this.#evidence.tolerates(shortDigest(this.#moves.join()));
    return this.#toleratesContradictions;
  }

  #matchSamePosition({
    call: { position },
    digest,
  }: PendingCall<Call>): Placement<Call> | undefined {
    if (!this.#isComplete) return { position, exists: this.#existing.has(position) };
    if (this.#claimed.has(position)) return undefined;
    // A gap: the child was rejected, lost in a crash or removed, or its `uniqueKey` matched another task.
    if (position < this.#lastPosition && !this.#existing.has(position))
      return this.#claim(position);
    return this.#unmatched.get(digest)?.delete(position) === true
      ? this.#claim(position)
      : undefined;
  }

  #matchOtherPosition({ call, digest }: PendingCall<Call>): Placement<Call> | undefined {
    const positions = this.#unmatched.get(digest);
    const [position] = positions ?? [];
    if (position === undefined) return undefined;
    positions?.delete(position);
    this.#moves.push(`${call.position}>${position}`);
    const earlier = this.#assumed.get(position);
    const placement = this.#claim(position);
    if (earlier === undefined) return placement;
    const other = this.#placeUnmatched(earlier);
    if (other.exists) return placement;
    return { ...placement, displaced: { call: earlier, position: other.position } };
  }

  /** A child is new only if every existing one is accounted for, so that there are never too many. */
  #placeUnmatched(call: Call): Placement<Call> {
    const [other] = this.#unclaimed;
    const assumed = this.#unclaimed.has(call.position) ? call.position : other;
    if (assumed !== undefined) {
      this.#assumed.set(assumed, call);
      warnAboutChangedChild(this.#type);
      return this.#claim(assumed);
    }
    let position = this.#claimed.has(call.position) ? this.#lastPosition + 1 : call.position;
    while (this.#claimed.has(position)) position += 1;
    return this.#claim(position);
  }

  #claim(position: number): Placement<Call> {
    this.#claimed.add(position);
    this.#unclaimed.delete(position);
    return { position, exists: this.#existing.has(position) };
  }

  #isContradicted(unmatched: readonly PendingCall<Call>[]): boolean {
    if (this.#assumed.size === 0) return false;
    if (this.#moves.length > 0) return true;
    const lastChild = this.#existing.get(this.#lastPosition);
    return unmatched.some(({ call, placement }) => {
      const child = this.#existing.get(placement?.position ?? 0);
      if (child !== undefined) return this.#evidence.isLater(call, child);
      if (call.mayBeDeduplicated || placement?.position !== this.#lastPosition + 1) return false;
      return lastChild !== undefined && this.#evidence.wasLast(lastChild);
    });
  }
}
