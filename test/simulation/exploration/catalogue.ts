// Interns server states, messages and checker histories as numbers. Each item has a hash for every permutation
// of server IDs, so that a whole state's hash is a sum of a few numbers.
import { createHash } from "node:crypto";
import { type Caps, type Renaming, canonicalText } from "./copying.js";

export class Catalogue<Item> {
  readonly items: Item[] = [];
  /**
   * The low and high halves of the 64-bit hash of each item under each renaming, at index `item * renamings +
   * renaming`.
   */
  readonly low: number[] = [];
  readonly high: number[] = [];
  /** The ID of each item under each renaming. Items that are equal after renaming share an ID. */
  readonly variantIds: number[] = [];
  readonly #numberByDigest = new Map<string, number>();
  readonly #variantIdByDigest = new Map<string, number>();

  constructor(
    /** The first renaming is the identity. */
    readonly renamings: readonly Renaming[],
    readonly caps: Caps,
  ) {}

  /** Returns the item's number. Equal items share a number. */
  intern(item: Item): number {
    const [identity, ...renamed] = this.renamings;
    if (identity === undefined) throw new Error("a catalogue needs the identity renaming");
    const digest = this.#digest(item, identity);
    const key = digest.toString("latin1");
    const known = this.#numberByDigest.get(key);
    if (known !== undefined) return known;
    const number = this.items.push(item) - 1;
    this.#numberByDigest.set(key, number);
    for (const variant of [digest, ...renamed.map((renaming) => this.#digest(item, renaming))]) {
      this.low.push(variant.readInt32LE(0));
      this.high.push(variant.readInt32LE(4));
      const text = variant.toString("latin1");
      const variantId = this.#variantIdByDigest.get(text) ?? this.#variantIdByDigest.size;
      this.#variantIdByDigest.set(text, variantId);
      this.variantIds.push(variantId);
    }
    return number;
  }

  at(number: number): Item {
    const item = this.items[number];
    if (item === undefined) throw new Error(`no item has the number ${number}`);
    return item;
  }

  #digest(item: Item, renaming: Renaming): Buffer {
    return createHash("sha1")
      .update(canonicalText(item, renaming, this.caps))
      .digest();
  }
}

/** Returns every permutation of these server IDs, starting with the identity. */
export function renamingsOf(ids: readonly string[]): readonly Renaming[] {
  return permutations(ids).map((order) => new Map(ids.map((id, at) => [id, order[at] ?? id])));
}

function permutations(ids: readonly string[]): readonly (readonly string[])[] {
  if (ids.length === 0) return [[]];
  return ids.flatMap((id) =>
    permutations(ids.filter((other) => other !== id)).map((rest) => [id, ...rest]),
  );
}
