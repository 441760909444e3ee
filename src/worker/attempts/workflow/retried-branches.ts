// Keeps the numbers of parallel branches when an operator retries the failed steps of some of them.
//
// Behind a limiter, an error had freed a slot for the next item, so its branch must finish in that same place of the
// recorded order. The calls of this *resumed* branch stay outside that order, and get names such as `send@load#3`.
// A limiter around single steps hides which calls those are, so the other calls are checked against their record.
import { shortDigest } from "../mesh-requests.js";
import { type Call, nameIn } from "../replay/calls.js";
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
  /** The names of all retried steps so far. */
  readonly #retriedNames: string[] = [];
  /** The names that `catch` blocks have called. */
  readonly #reactionNames = new Set<string | undefined>();
  #resumed: Resumed | undefined;
  #hasRetries = false;
  #hasErrors = false;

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
    this.#hasRetries = true;
    this.#order.replaced.add(id);
    const effects = [id, ...record.reactionsTo(id)].flatMap((one) => record.effectsOf(one));
    if (effects.every((one) => record.get(one).shared === undefined)) record.discardOutcome(id);
    else record.update(id, { retried: true });
  }

  /** Called for each outcome in the recorded order. @param step undefined for a response */
  onDelivered(step: BranchCall | undefined): void {
    this.#resumed = undefined;
    if (step === undefined || !this.#branches.isParallel) return;
    const { failed, retried } = this.#record.get(step.id);
    if (step.call.hasFailed === true) {
      this.#hasErrors = true;
      if (failed !== true) this.#record.update(step.id, { failed: true });
    } else if (retried === true) {
      this.#resumed = { step, names: new Set([shortDigest(step.name)]) };
      this.#retriedNames.push(step.name);
      this.#hasRetries = true;
      this.silent.add(step);
    }
  }

  /** Called when every branch has finished. */
  onSettled(): void {
    if (this.#hasErrors) this.#order.recordJoin();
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
    for (const id of this.#resumed ? record.reactionsTo(this.#resumed.step.id) : []) {
      if (wasCalled(id)) return;
      this.#reactionNames.add(record.get(id).name);
      if (record.get(id).obsolete === true) continue;
      record.discardOutcome(id);
      record.update(id, { obsolete: true });
    }
  }

  /** Whether a retried branch may have put a call of this name ahead of this recorded one. */
  mayHaveShifted({ id, name, reaction: { cause } }: BranchCall): boolean {
    const [record, branches] = [this.#record, this.#branches];
    if (this.#retriedNames.length === 0 || HAS_ID.test(name) || !branches.isFanOut) return false;
    const { after, follows = 0, shared } = record.get(id);
    if ((branches.hasFailed && shared === undefined) || this.#reactionNames.has(shortDigest(name))) return false;
    // Only the first calls of branches keep their order when a slot is freed earlier.
    const isEarly = cause !== undefined && cause.id !== after && record.get(cause.id).retried === true;
    if (isEarly && !record.namesBefore(shortDigest(name)).includes(undefined)) return true;
    return (
      follows < this.silent.size &&
      [...this.silent].some((one) => one.id !== after && branches.isDownstream(name, one.name))
    );
  }

  /** Whether this new call shows that a retried branch has taken the number of another. */
  isSurplus({ name, reaction: { cause } }: BranchCall): boolean {
    if (!this.#hasRetries || cause === undefined || HAS_ID.test(name)) return false;
    const [record, digest] = [this.#record, shortDigest(name)];
    if (!record.hasName(digest) || this.#reactionNames.has(digest)) return false;
    const isOld = record.fenceOf(cause.id) !== undefined && cause.call.stored !== undefined;
    if (this.#order.hasJoined && isOld) return true;
    if (!this.#retriedNames.includes(name)) return false;
    // A queued branch that calls a name twice looks like two branches.
    const [causes, { width }] = [record.namesBefore(digest), this.#branches];
    const started = causes.filter((one) => one === undefined).length;
    return started < width && causes.length >= width;
  }

  #suffixFor(label: string, { step, names }: Resumed): string | undefined {
    const [record, name] = [this.#record, shortDigest(label)];
    if (HAS_ID.test(label)) return record.hasName(name) ? undefined : "";
    if (record.effectsOf(step.id).some((id) => record.get(id).name === name)) return undefined;
    // Behind a limiter around single steps, a name also follows the outcomes of other branches.
    const causes = record.namesBefore(name);
    if (causes.includes(name) || causes.includes(undefined)) return undefined;
    if (!HAS_ID.test(step.name) && !causes.every((cause) => names.has(cause))) return undefined;
    names.add(name);
    return `@${nameIn(step.call.label).split("/").at(-1)}`;
  }
}
