// Chooses the step errors that a task has died of, which `retry --failed` discards. Running any other failed step again
// could duplicate its fallback.
import { failureOf } from "../outcome.js";
import { type Call, nameIn } from "../replay/calls.js";
import { sourcesOf } from "../steps/step-errors.js";
import { isNextOnBranch } from "../workflow/final-errors.js";
import type { NamedStep, Received } from "./inference.js";

/** Two such steps may be an attempt and its fallback, called through one helper. */
const MIN_LOOP_STEPS = 3;

/** See branches.ts. */
interface BranchState {
  readonly section: number;
  readonly isParallel: boolean;
  readonly hasCombinator: boolean;
}

interface Suspect extends Received {
  readonly branches: BranchState;
  /** Whether its branch is a member of `Promise.all` or `Promise.allSettled`. */
  readonly isMember: boolean;
  /** Set if other branches were running. See `Branches.section`. */
  readonly section: number | undefined;
  /** The label of the call with which its branch continued. */
  nextCall?: string;
}

export class Blame {
  /** In the order in which they arrived. */
  readonly received: Suspect[] = [];
  /** The steps that have an undo. A rollback reverts them, even if they are compensations. */
  readonly #undoable = new Set<string>();
  /** Whether the handler has thrown directly after an outcome, rather than after I/O that may have failed. */
  isDeliberate = true;
  /** How many errors preceded the handler's last wait. */
  #beforeWait = 0;
  /** How many errors preceded the last call that may be a hand-written compensation. */
  #beforeCompensation = 0;
  /** The names, without numbers, that have preceded every error. */
  readonly #forwardNames = new Set<string>();
  /** By kind; see `kindOf`. The other fields describe the first call. */
  readonly #usages = new Map<
    string,
    { count: number; readonly errorsBefore: number; readonly section: number | undefined }
  >();
  /** The kinds that the handler also calls without an error before them. */
  readonly #regularKinds = new Set<string>();
  /** The labels of the calls before the first error. Most runs have none, and never examine them. */
  readonly #unexamined: string[] = [];
  /** The source code of each step's function. */
  readonly #code = new Map<string, string>();

  onStep({ name, fn, policy }: NamedStep): void {
    if (policy.undo !== undefined) this.#undoable.add(name);
    if (fn !== undefined) this.#code.set(name, String(fn));
  }

  onError(error: Received, branches: BranchState): void {
    for (const label of this.#unexamined.splice(0)) this.#examine(label, false, undefined);
    const section = branches.isParallel ? branches.section : undefined;
    this.received.push({ ...error, branches, section, isMember: branches.hasCombinator });
  }

  onCall(call: Call | undefined, followed: readonly Received[]): void {
    const { branches } = this.received.at(-1) ?? {};
    const section = branches?.hasCombinator === true ? branches.section : undefined;
    // The call that follows all branches is not a fallback of the one that happened to finish last.
    const causes = followed
      .flatMap(({ id }) => this.received.findLast((one) => one.id === id) ?? [])
      .filter((one) => isNextOnBranch(one) && (!one.isMember || one.section === section));
    for (const cause of causes) cause.nextCall = call?.label ?? "submit";
    if (call === undefined) {
      if (followed.length > 0) this.#beforeCompensation = this.received.length;
    } else if (branches === undefined) this.#unexamined.push(call.label);
    else this.#examine(call.label, causes.length > 0, section);
  }

  /** @param section that of the call's parallel branches, if any */
  #examine(label: string, followsError: boolean, section: number | undefined): void {
    const kind = kindOf(label);
    const usage = this.#usages.get(kind) ?? {
      count: 0,
      errorsBefore: this.received.length,
      section,
    };
    this.#usages.set(kind, usage);
    usage.count += 1;
    if (!followsError) this.#regularKinds.add(kind);
    const name = withoutNumbers(nameIn(label));
    if (this.received.length === 0) this.#forwardNames.add(name);
    const isOtherBranch =
      !followsError && section === this.received.at(-1)?.section && this.#forwardNames.has(name);
    if (!isOtherBranch && !this.#undoable.has(nameIn(label)))
      this.#beforeCompensation = this.received.length;
  }

  /** The errors that only the ordinary calls of other branches have followed. */
  get uncompensated(): Suspect[] {
    return this.received
      .slice(this.#beforeCompensation)
      .filter(({ section }) => section !== undefined);
  }

  onWait(): void {
    this.#beforeWait = this.received.length;
  }

  /** The errors that have led the handler, or the function of that step, to throw. */
  find(thrown: unknown, step?: string): Suspect[] {
    const own = this.received.filter(({ sequence }) => sequence.scope?.name === step);
    if (own.length === 0) return [];
    const sources = sourcesOf(thrown);
    const causes = new Set(own.filter(({ error }) => sources.has(error)));
    const recent = new Set(this.received.slice(this.#beforeWait));
    const replaced = this.#replacedKinds();
    const ranked = own.toSorted(
      (a, b) => Number(replaced.has(kindOf(b.step))) - Number(replaced.has(kindOf(a.step))),
    );
    const collected = causes.size > 0 ? undefined : this.#lastCollected(ranked, recent, thrown);
    const leads = collected === undefined ? causes : new Set([collected]);
    const sections = new Set(Array.from(leads, ({ section }) => section));
    const isCollected = collected !== undefined && this.#isItem(collected);
    const reactions = new Set([undefined, collected && this.#reactionTo(collected)]);
    const leadKinds = new Set(Array.from(leads, ({ step }) => kindOf(step)));
    const isSibling = (one: Suspect): boolean =>
      (leadKinds.has(kindOf(one.step)) || !replaced.has(kindOf(one.step))) &&
      sections.has(one.section) &&
      reactions.has(this.#reactionTo(one)) &&
      (one.section !== undefined || (isCollected && this.#isItem(one)));
    const last =
      causes.size > 0
        ? undefined
        : (collected ?? own.findLast((one) => this.isDeliberate && recent.has(one)));
    const loop = this.#loopOf(last?.step ?? "");
    return own
      .filter(
        (one) =>
          leads.has(one) || isSibling(one) || (!this.#isItem(one) && isBareItemOf(loop, one)),
      )
      .flatMap((one) => [one, ...this.find(one.error, one.step)]);
  }

  /** A handler that has collected the failures of its items throws an error of its own, often after an alert. */
  #lastCollected(own: Suspect[], recent: Set<Suspect>, thrown: unknown): Suspect | undefined {
    const { message } = failureOf(thrown).error;
    const quoted = own.findLast(
      (one) => recent.has(one) && message.includes(failureOf(one.error).error.message),
    );
    if (quoted !== undefined) return quoted;
    const items = own.filter((one) => {
      const mayBeReplaced = this.#reactionTo(one) !== undefined;
      const isLikely = mayBeReplaced
        ? recent.has(one) && this.isDeliberate
        : recent.has(one) || this.isDeliberate;
      return this.#isItem(one) && isLikely;
    });
    const bare = items.filter((one) => this.#reactionTo(one) === undefined);
    const bareKinds = new Set(bare.map(({ step }) => kindOf(step)));
    // Of several kinds of reactions, any may be a fallback that has succeeded.
    if (new Set(items.flatMap((one) => this.#reactionTo(one) ?? [])).size > 1) return bare.at(-1);
    return items.findLast(({ step }) => bare.length === 0 || bareKinds.has(kindOf(step)));
  }

  /** A limiter around single steps delays a fallback, which then shows only as one call of a new kind per error. */
  #replacedKinds(): Set<string> {
    const errors = new Map<string, { count: number; readonly first: number }>();
    for (const [first, { step }] of this.received.entries()) {
      const group = errors.get(kindOf(step)) ?? { count: 0, first };
      errors.set(kindOf(step), group);
      group.count += 1;
    }
    const usages = [...this.#usages].filter(
      ([kind, { section }]) => section !== undefined && this.#regularKinds.has(kind),
    );
    const groups = [...errors].filter(([, { count, first }]) =>
      usages.some(
        ([, one]) =>
          one.count === count &&
          one.errorsBefore > first &&
          one.section === this.received[first]?.section,
      ),
    );
    return new Set(groups.map(([kind]) => kind));
  }

  /** The steps with the same function and first word. `kindOf` cannot group names whose IDs have no digits. */
  #loopOf(step: string): string[] {
    return [...this.#code.keys()].filter(
      (one) =>
        this.#code.get(one) === this.#code.get(step) && firstWordOf(one) === firstWordOf(step),
    );
  }

  #isItem({ section, step }: Suspect): boolean {
    return section !== undefined || (this.#usages.get(kindOf(step))?.count ?? 0) > 1;
  }

  /** The kind of the fallback or alert that followed the error, if one did. */
  #reactionTo({ nextCall }: Suspect): string | undefined {
    const kind = nextCall === undefined ? undefined : kindOf(nextCall);
    return kind === undefined || this.#regularKinds.has(kind) ? undefined : kind;
  }
}

/** Whether the step is an item of this sequential loop, and no fallback has followed it. */
function isBareItemOf(loop: readonly string[], { step, nextCall }: Suspect): boolean {
  if (loop.length < MIN_LOOP_STEPS || !loop.includes(step)) return false;
  return nextCall === undefined || loop.includes(nameIn(nextCall)) || step === loop.at(-1);
}

/** What the steps of different items have in common, such as `send` in `send#2` or in the label `step "send:17"`. */
export function kindOf(name: string): string {
  return /^(?:\w+ ")?(?:.*\/(?=\p{L}))?([\p{L} _-]*)/u.exec(name)?.[1] ?? "";
}

/** Unlike the kind, it omits an ID that starts with a letter, as in `send-ada`. */
function firstWordOf(name: string): string {
  return kindOf(name).split(/[ _-]/, 1).join();
}

function withoutNumbers(name: string): string {
  return name.replaceAll(/[#~]?\d+/g, "");
}
