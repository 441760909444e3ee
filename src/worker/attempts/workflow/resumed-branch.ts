// The rest of a branch whose failed step an operator has retried.
//
// Behind a limiter, the error had freed a slot for the next item, so the branch must finish in that same place of the
// recorded order. Its calls stay outside that order, and get names such as `send@load#3` instead of shared numbers.
import { shortDigest } from "../mesh-requests.js";
import { type Call, nameIn } from "../replay/calls.js";
import { type BranchCall, HAS_ID } from "./branches.js";
import type { CauseRecord } from "./cause-record.js";

export class ResumedBranch {
  readonly open = new Set<Call>();
  readonly #record: CauseRecord;
  /** The names of the calls to which the error had led. */
  readonly #recordedNames: ReadonlySet<string | undefined>;
  /** The names that the branch has called, starting with that of its step. */
  readonly #ownNames: Set<string | undefined>;

  constructor(
    readonly step: BranchCall,
    record: CauseRecord,
  ) {
    this.#record = record;
    this.#recordedNames = new Set(record.effectsOf(step.id).map((id) => record.get(id).name));
    this.#ownNames = new Set([shortDigest(step.name)]);
  }

  /** Returns the suffix for a call with this label, or undefined if it may belong to another branch. */
  claim(label: string): string | undefined {
    const name = shortDigest(label);
    if (HAS_ID.test(label)) return this.#record.hasName(name) ? undefined : "";
    if (this.#recordedNames.has(name)) return undefined;
    // Behind a limiter around single steps, a name also follows the outcomes of other branches.
    const causes = this.#record.namesBefore(name);
    const isOwn = (cause: string | undefined): boolean => this.#ownNames.has(cause);
    if (causes.includes(name) || causes.includes(undefined)) return undefined;
    if (!HAS_ID.test(this.step.name) && !causes.every(isOwn)) return undefined;
    this.#ownNames.add(name);
    return `@${nameIn(this.step.call.label).split("/").at(-1)}`;
  }
}
