// Keeps the numbers of parallel branches when an operator retries the failed steps of some of them.
//
// Behind a limiter, an error had freed a slot for the next item, so its branch must finish in that same place of the
// recorded order. The calls of this *resumed* branch stay outside that order, and get names such as `send@load#3`.
// A limiter around single steps hides which calls those are, so the other calls are checked against their record.
import { shortDigest } from "../mesh-requests.js";
import { type Call, nameIn } from "../replay/calls.js";
import { kindOf } from "./blame.js";
import { BranchShape } from "./branch-shape.js";
import { type BranchCall, type Branches, HAS_ID } from "./branches.js";
import type { CauseRecord } from "./cause-record.js";
import type { OutcomeOrder } from "./outcome-order.js";

interface Resumed {
  readonly step: BranchCall;
  /** The names that the branch has called, starting with that of its step. */
  readonly names: Set<string | undefined>;
}

/** Covers the branches up to their next join. */
export class RetriedBranches {
  /** The open calls of the resumed branch. */
  readonly open = new Set<Call>();
  /** The retried steps whose branches have made no call since, and so may be queued in a limiter. */
  readonly silent = new Set<BranchCall>();
  readonly #record: CauseRecord;
  readonly #order: OutcomeOrder;
  readonly #branches: Branches;
  /** The names that `catch` blocks have called. */
  readonly #reactionNames = new Set<string | undefined>();
  #resumed: Resumed | undefined;
  #lazyShape: BranchShape | undefined;
  #hasSharedNames: boolean | undefined;

  constructor(record: CauseRecord, order: OutcomeOrder, branches: Branches) {
    this.#record = record;
    this.#order = order;
    this.#branches = branches;
  }

  get isResuming(): boolean {
    return this.#resumed !== undefined;
  }

  /** Called when a failed step runs again. Its outcome keeps its place only if a shared name depends on that. */
  onRerun(id: string): void {
    const record = this.#record;
    this.#order.replaced.add(id);
    const followers = this.#shape.followersOf(id);
    // If the items have IDs, a name without one may be shared before its second call.
    const firstCalls = this.#order.recorded.filter((one) => record.get(one).after === "");
    const minCalls = [id, ...firstCalls].every((one) => record.get(one).kind) ? 1 : 2;
    const isShared = (one: string): boolean =>
      record.get(one).shared !== undefined &&
      record.countOf(record.get(one).name ?? "") >= minCalls;
    this.#hasSharedNames ??= this.#order.recorded.some(isShared);
    const isNeeded =
      followers.some(isShared) || (this.#shape.hasFreedSlot(id) && this.#hasSharedNames);
    if (!isNeeded) record.discardOutcome(id);
    else record.update(id, { retried: true });
  }

  /** Called for each outcome in the recorded order. @param step undefined for a response */
  onDelivered(step: BranchCall | undefined): void {
    this.#resumed = undefined;
    if (step === undefined || !this.#branches.isParallel) return;
    const { failed, retried } = this.#record.get(step.id);
    if (step.call.hasFailed === true) {
      if (failed !== true) this.#record.update(step.id, { failed: true });
    } else if (retried === true) {
      this.#resumed = { step, names: new Set([shortDigest(step.name)]) };
      this.silent.add(step);
    }
  }

  /** Returns the suffix for a call of the resumed branch, or undefined if it may belong to another. */
  claim(label: string): string | undefined {
    const suffix = this.#resumed && this.#suffixFor(label, this.#resumed);
    if (suffix !== undefined && this.#resumed !== undefined) this.silent.delete(this.#resumed.step);
    return suffix;
  }

  /** Called when the resumed branch is idle. If its `catch` block has not run, no replay must wait for those calls. */
  dropReactions(wasCalled: (id: string) => boolean): void {
    const record = this.#record;
    for (const id of this.#resumed ? this.#shape.reactionsTo(this.#resumed.step.id) : []) {
      if (wasCalled(id)) return;
      this.#reactionNames.add(record.get(id).name);
      if (record.get(id).obsolete === true) continue;
      record.discardOutcome(id);
      record.update(id, { obsolete: true });
    }
  }

  /** Whether a retried branch may have put a call of this name ahead of this recorded one. */
  mayHaveShifted({ id, name }: BranchCall): boolean {
    const [{ after, follows = 0 }, digest] = [this.#record.get(id), shortDigest(name)];
    if (this.silent.size <= follows || HAS_ID.test(name) || !this.#branches.isFanOut) return false;
    if (this.#isDirect(digest) || this.#reactionNames.has(digest)) return false;
    return [...this.silent].some(
      (one) => one.id !== after && this.#branches.isDownstream(name, one.name),
    );
  }

  get #shape(): BranchShape {
    return (this.#lazyShape ??= new BranchShape(this.#record, this.#order.recorded));
  }

  /** Whether a call of this name may follow the outcome of another branch. */
  #mayBeQueued(name: string): boolean {
    return this.#shape.startsBranches(name) || this.#shape.causesOf(name).has(name);
  }

  /** Whether the record shows that it never does. */
  #isDirect(name: string): boolean {
    const shape = this.#shape;
    return !this.#mayBeQueued(name) && (!shape.isLimited || shape.overtakesStarts(name));
  }

  #suffixFor(label: string, { step, names }: Resumed): string | undefined {
    const [record, name] = [this.#record, shortDigest(label)];
    if (HAS_ID.test(label))
      return record.hasName(name) || this.#shape.startsBranches(shortDigest(kindOf(label)))
        ? undefined
        : "";
    const wasEffect = this.#shape.followersOf(step.id).some((id) => record.get(id).name === name);
    if (wasEffect || label === step.name || this.#mayBeQueued(name)) return undefined;
    const followsOwn = [...this.#shape.causesOf(name)].every((cause) => names.has(cause));
    if (!(followsOwn || HAS_ID.test(step.name) || this.#isDirect(name))) return undefined;
    names.add(name);
    return `@${nameIn(step.call.label).split("/").at(-1)}`;
  }
}
