// Chooses the step errors that a task has died of, which `retry --failed` discards. Running any other failed step again
// could duplicate its fallback.
import { failureOf } from "../outcome.js";
import { nameIn } from "../replay/calls.js";
import { sourcesOf } from "../steps/step-errors.js";

/** Two such steps may be an attempt and its fallback, called through one helper. */
const MIN_LOOP_STEPS = 3;

export interface Suspect {
  readonly step: string;
  readonly error: unknown;
  /** The step whose function received the error. Undefined for the handler. */
  readonly outerStep: string | undefined;
  /** Set if other branches were running. See `Branches.section`. */
  readonly section: number | undefined;
  /** The label of the call with which its branch continued. */
  nextCall?: string;
}

export class Blame<Received extends Suspect> {
  /** In the order in which they arrived. */
  readonly received: Received[] = [];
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

  /** By step: the steps of its loop. `kindOf` cannot group names whose IDs have no digits. */
  readonly #loops = new Map<string, string[]>();
  /** The same lists, by the code of their function and the first word of their name. */
  readonly #loopsByCode = new Map<string, string[]>();

  onStep(step: string, fn: unknown, hasUndo: boolean): void {
    if (hasUndo) this.#undoable.add(step);
    const key = `${firstWordOf(step)} ${String(fn)}`;
    const loop = this.#loopsByCode.get(key) ?? [];
    loop.push(step);
    this.#loopsByCode.set(key, loop);
    this.#loops.set(step, loop);
  }

  /** @param section that of the call's parallel branches, if any */
  onCall(label: string, followsError: boolean, section: number | undefined): void {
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
    if (!isOtherBranch && !this.#undoable.has(nameIn(label))) this.onCompensation();
  }

  /** Called for anything that may be a hand-written compensation. */
  onCompensation(): void {
    this.#beforeCompensation = this.received.length;
  }

  /** The errors that only the ordinary calls of other branches have followed. */
  get uncompensated(): Received[] {
    return this.received
      .slice(this.#beforeCompensation)
      .filter(({ section }) => section !== undefined);
  }

  onWait(): void {
    this.#beforeWait = this.received.length;
  }

  /** The errors that `thrown` is or wraps. */
  causesOf(thrown: unknown): Received[] {
    const sources = sourcesOf(thrown);
    return this.received.filter(({ error }) => sources.has(error));
  }

  /** The errors that have led the handler, or the function of that step, to throw. */
  find(thrown: unknown, step?: string): Received[] {
    const own = this.received.filter(({ outerStep }) => outerStep === step);
    if (own.length === 0) return [];
    const causes = new Set(this.causesOf(thrown).filter(({ outerStep }) => outerStep === step));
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
    const isSibling = (one: Received): boolean =>
      (leadKinds.has(kindOf(one.step)) || !replaced.has(kindOf(one.step))) &&
      sections.has(one.section) &&
      reactions.has(this.#reactionTo(one)) &&
      (one.section !== undefined || (isCollected && this.#isItem(one)));
    const last =
      causes.size > 0
        ? undefined
        : (collected ?? own.findLast((one) => this.isDeliberate && recent.has(one)));
    return own
      .filter(
        (one) =>
          leads.has(one) || isSibling(one) || (!this.#isItem(one) && this.#isInLoopOf(last, one)),
      )
      .flatMap((one) => [one, ...this.find(one.error, one.step)]);
  }

  /** A handler that has collected the failures of its items throws an error of its own, often after an alert. */
  #lastCollected(own: Received[], recent: Set<Received>, thrown: unknown): Received | undefined {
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

  /** Whether both are items of one sequential loop, and no fallback has followed the second. */
  #isInLoopOf(last: Received | undefined, { step, nextCall }: Received): boolean {
    const loop = this.#loops.get(step);
    if (!loop || loop !== this.#loops.get(last?.step ?? "") || loop.length < MIN_LOOP_STEPS)
      return false;
    const isNextItem = this.#loops.get(nameIn(nextCall ?? "")) === loop;
    return nextCall === undefined || isNextItem || step === loop.at(-1);
  }

  #isItem({ section, step }: Received): boolean {
    return section !== undefined || (this.#usages.get(kindOf(step))?.count ?? 0) > 1;
  }

  /** The kind of the fallback or alert that followed the error, if one did. */
  #reactionTo({ nextCall }: Received): string | undefined {
    const kind = nextCall === undefined ? undefined : kindOf(nextCall);
    return kind === undefined || this.#regularKinds.has(kind) ? undefined : kind;
  }
}

/** What the steps of different items have in common, such as `send` in `send#2` or in the label `step "send:17"`. */
export function kindOf(name: string): string {
  return /^(?:\w+ ")?(?:.*\/(?=\p{L}))?([\p{L} _-]*)/u.exec(name)?.[1] ?? "";
}

/** Unlike the kind, it omits an ID that starts with a letter, as in `send-ada`. */
export function firstWordOf(name: string): string {
  return kindOf(name).split(/[ _-]/, 1).join();
}

function withoutNumbers(name: string): string {
  return name.replaceAll(/[#~]?\d+/g, "");
}
