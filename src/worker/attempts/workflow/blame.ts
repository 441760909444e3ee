// Chooses the step errors that a task has died of, which `retry --failed` discards. Running any other failed step again
// could duplicate its fallback.
import { failureOf } from "../outcome.js";
import { sourcesOf } from "../steps/step-errors.js";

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
  /** Whether the handler has thrown directly after an outcome, rather than after I/O that may have failed. */
  isDeliberate = true;
  /** How many errors preceded the handler's last wait. */
  #beforeWait = 0;
  /** The number of calls of each kind. See `kindOf`. */
  readonly #counts = new Map<string, number>();
  /** The kinds that the handler also calls without an error before them. */
  readonly #regularKinds = new Set<string>();

  onCall(label: string, followsError: boolean): void {
    const kind = kindOf(label);
    this.#counts.set(kind, (this.#counts.get(kind) ?? 0) + 1);
    if (!followsError) this.#regularKinds.add(kind);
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
    const causes = new Set(this.causesOf(thrown).filter(({ outerStep }) => outerStep === step));
    const recent = new Set(this.received.slice(this.#beforeWait));
    const collected = causes.size > 0 ? undefined : this.#lastCollected(own, recent, thrown);
    const leads = collected === undefined ? causes : new Set([collected]);
    const sections = new Set(Array.from(leads, ({ section }) => section));
    const isCollected = collected !== undefined && this.#isItem(collected);
    const reactions = new Set([undefined, collected && this.#reactionTo(collected)]);
    const isSibling = (one: Received): boolean =>
      sections.has(one.section) &&
      reactions.has(this.#reactionTo(one)) &&
      (one.section !== undefined || (isCollected && this.#isItem(one)));
    return own
      .filter((one) => leads.has(one) || isSibling(one))
      .flatMap((one) => [one, ...this.find(one.error, one.step)]);
  }

  /** A handler that has collected the failures of its items throws an error of its own, often after an alert. */
  #lastCollected(own: Received[], recent: Set<Received>, thrown: unknown): Received | undefined {
    const { message } = failureOf(thrown).error;
    return own.findLast((one) => {
      if (recent.has(one) && message.includes(failureOf(one.error).error.message)) return true;
      const mayBeReplaced = this.#reactionTo(one) !== undefined;
      const isLikely = mayBeReplaced
        ? recent.has(one) && this.isDeliberate
        : recent.has(one) || this.isDeliberate;
      return this.#isItem(one) && isLikely;
    });
  }

  #isItem({ section, step }: Received): boolean {
    return section !== undefined || (this.#counts.get(kindOf(step)) ?? 0) > 1;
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
