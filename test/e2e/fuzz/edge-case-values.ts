// Generates edge-case values, and small corruptions of valid input.
import type { Prng } from "../../simulation/raft/prng.js";

const NUMBERS = [
  ...[0, -0, 1, -1, 7, 63, 64, 127, 128, 255, 256, 65_535, 65_536, 0.5, 1e21, -1e21, 1e-7],
  ...[2 ** 31 - 1, 2 ** 31, -(2 ** 31), 2 ** 32 - 1, 2 ** 32, 2 ** 53 - 1, 2 ** 53, 2 ** 63],
];
const TEXTS = [
  ...["", " ", "\0", "\n", "\u001b[2J", "\ud800", "\ufeff", "\u202e", "é", "e\u0301", "😀", "null"],
  ...[
    "__proto__",
    "constructor",
    "toString",
    "NaN",
    "-1",
    "1e999",
    "0x10",
    "../../etc/passwd",
    "%00",
  ],
  ...[
    "{}",
    "[]",
    '"',
    "'",
    "\\",
    "<script>",
    "* * * * *",
    "2026-02-30T00:00:00Z",
    "01JD3V7Z8Q4W2N6T5R9XKBMCFA",
  ],
  ...["a".repeat(64), "ä".repeat(300), "x".repeat(70_000)],
];
const MAX_DEPTH = 4;
const MAX_ITEMS = 5;

/** Returns an arbitrary JSON value. */
export function edgeCaseValue(prng: Prng, depth = 0): unknown {
  switch (prng.below(depth < MAX_DEPTH ? 7 : 5)) {
    case 0:
      return null;
    case 1:
      return prng.chance(0.5);
    case 2:
      return prng.pick(NUMBERS);
    case 3:
    case 4:
      return edgeCaseText(prng);
    case 5:
      return Array.from({ length: prng.below(MAX_ITEMS) }, () => edgeCaseValue(prng, depth + 1));
    default:
      return Object.fromEntries(
        Array.from({ length: prng.below(MAX_ITEMS) }, () => [
          edgeCaseText(prng).slice(0, 20),
          edgeCaseValue(prng, depth + 1),
        ]),
      );
  }
}

export function edgeCaseNumber(prng: Prng): number {
  return prng.pick(NUMBERS) ?? 0;
}

export function edgeCaseText(prng: Prng): string {
  const one = prng.pick(TEXTS) ?? "";
  return prng.chance(0.2) ? one + (prng.pick(TEXTS) ?? "") : one;
}

/** Returns a copy with about one value replaced, removed or duplicated. */
export function corruptValue(prng: Prng, value: unknown): unknown {
  if (typeof value !== "object" || value === null || prng.chance(0.1)) {
    return typeof value === "string" && prng.chance(0.3)
      ? corruptText(prng, value)
      : edgeCaseValue(prng);
  }
  if (Array.isArray(value)) {
    const items: readonly unknown[] = value;
    if (items.length === 0) return [edgeCaseValue(prng)];
    const at = prng.below(items.length);
    if (prng.chance(0.2)) return [...items, ...items];
    return items.map((item, index) => (index === at ? corruptValue(prng, item) : item));
  }
  const entries = Object.entries(value);
  const at = prng.below(entries.length + 1);
  const [key] = entries[at] ?? [];
  if (key === undefined)
    return { ...value, [edgeCaseText(prng).slice(0, 40)]: edgeCaseValue(prng) };
  if (prng.chance(0.2)) return Object.fromEntries(entries.filter(([name]) => name !== key));
  return Object.fromEntries(
    entries.map(([name, one]) => [name, name === key ? corruptValue(prng, one) : one]),
  );
}

/** Returns the text with one piece removed, repeated or replaced. */
export function corruptText(prng: Prng, text: string): string {
  const from = prng.below(text.length + 1);
  const to = Math.min(text.length, from + prng.below(8));
  const middle =
    prng.pick(["", text.slice(from, to).repeat(2), edgeCaseText(prng).slice(0, 40)]) ?? "";
  return text.slice(0, from) + middle + text.slice(to);
}

/** Returns the bytes with a few flipped, removed, repeated or replaced by boundary values. */
export function corruptBytes(prng: Prng, bytes: Uint8Array): Uint8Array {
  let corrupted = Buffer.from(bytes);
  for (let times = 1 + prng.below(4); times > 0; times -= 1) {
    const from = prng.below(corrupted.length + 1);
    const to = Math.min(corrupted.length, from + prng.below(16));
    const piece = corrupted.subarray(from, to);
    const replacements = [
      Buffer.alloc(0),
      Buffer.concat([piece, piece]),
      Buffer.from([0xff, 0xff, 0xff, 0xff, 0x0f].slice(0, 1 + prng.below(5))),
      Buffer.from([prng.below(256)]),
      Buffer.from(piece.map((byte) => byte ^ (1 << prng.below(8)))),
    ];
    const middle = prng.pick(replacements) ?? piece;
    corrupted = Buffer.concat([corrupted.subarray(0, from), middle, corrupted.subarray(to)]);
  }
  return corrupted;
}

export function base64(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("base64");
}
