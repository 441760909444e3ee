// What the record of some parallel branches shows about their code. Calls and names are digests, as in that record.
import type { CauseRecord } from "./cause-record.js";

/** The recorded calls of one name. */
interface Usage {
  /** Whether any of them preceded every outcome. */
  isAtStart: boolean;
  /** The places of the first and last outcomes that led to one. -1 is the start of the branches. */
  readonly first: number;
  last: number;
  /** The names of those outcomes. */
  readonly causes: Set<string | undefined>;
  /** The same for the outcomes that were not errors. */
  readonly regularCauses: Set<string | undefined>;
}

export class BranchShape {
  readonly #record: CauseRecord;
  readonly #usages = new Map<string | undefined, Usage>();
  /** The place of the outcome that started the last branch. */
  readonly #lastStart: number = -1;

  /** @param order the recorded outcomes */
  constructor(record: CauseRecord, order: readonly string[]) {
    this.#record = record;
    for (const id of order) if (record.get(id).after === "") this.#add(id, -1);
    for (const [place, cause] of order.entries())
      for (const id of record.effectsOf(cause)) this.#add(id, place);
    for (const { isAtStart, last } of this.#usages.values())
      if (isAtStart) this.#lastStart = Math.max(this.#lastStart, last);
  }

  /** Whether a limiter has delayed the start of a branch. */
  get isLimited(): boolean {
    return this.#lastStart >= 0;
  }

  nameOf(id: string): string | undefined {
    const { kind, name } = this.#record.get(id);
    return kind ?? name;
  }

  startsBranches(name: string): boolean {
    return this.#usages.get(name)?.isAtStart === true;
  }

  causesOf(name: string): ReadonlySet<string | undefined> {
    return this.#usages.get(name)?.causes ?? new Set();
  }

  /** A limiter around single steps would have queued this name behind the start of every branch. */
  overtakesStarts(name: string): boolean {
    return (this.#usages.get(name)?.first ?? Infinity) < this.#lastStart;
  }

  /** The calls of the `catch` block that followed this error. Their names never follow anything else. */
  reactionsTo(id: string, names: readonly (string | undefined)[] = []): string[] {
    return this.#record.effectsOf(id).flatMap((effect) => {
      const name = this.nameOf(effect);
      const causes = [...(this.#usages.get(name)?.regularCauses ?? [])];
      const isReaction = causes.every((cause) => names.includes(cause));
      return isReaction ? [effect, ...this.reactionsTo(effect, [...names, name])] : [];
    });
  }

  /** The calls to which this error and its `catch` block led, such as the first of the next item. */
  followersOf(id: string): string[] {
    return [id, ...this.reactionsTo(id)].flatMap((one) => this.#record.effectsOf(one));
  }

  hasFreedSlot(id: string): boolean {
    return this.followersOf(id).length > this.reactionsTo(id).length;
  }

  #add(id: string, place: number): void {
    const { after = "", obsolete } = this.#record.get(id);
    const [name, cause] = [this.nameOf(id), this.nameOf(after)];
    const usage: Usage = this.#usages.get(name) ?? {
      ...{ isAtStart: false, first: place, last: place },
      ...{ causes: new Set(), regularCauses: new Set() },
    };
    this.#usages.set(name, usage);
    usage.last = place;
    usage.causes.add(cause);
    usage.isAtStart ||= place < 0;
    if (this.#record.get(after).failed !== true) usage.regularCauses.add(cause);
    // It has left the order, but not the calls to which it had led.
    if (obsolete === true)
      for (const effect of this.#record.effectsOf(id)) this.#add(effect, place);
  }
}
