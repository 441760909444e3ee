// Compares the functions that read JSON without parsing it with JSON.parse.
import { isDeepStrictEqual } from "node:util";
import * as fc from "fast-check";
import { visit } from "jsonc-parser";
import { expect, test } from "vitest";
import { jsonDigest } from "../../../../src/contract/input/json-digest.js";
import {
  forEachMember,
  itemsOf,
  partsOf,
  withParts,
} from "../../../../src/contract/input/json-parts.js";
import { scanJson } from "../../../../src/contract/input/json-scan.js";
import { compactText } from "../../../../src/contract/input/json-strings.js";

const RUNS = { seed: 1, numRuns: 300 };
const objectWith = (keys: readonly unknown[]): string =>
  `{${keys.map((key) => `"${String(key)}":1`).join()}}`;
const kindOf = (text: string): string | undefined => scanJson(Buffer.from(text))?.kind;

const PLAIN = [
  String.raw`{"a":[1,-0.5,2e-7,1E+21,true,false,null],"b":{"a":{},"b":[]},"é":"\n\"\\\/"}`,
  String.raw` [ "\ud83d\ude00\u00e9" , { "ab" : 900719925474099 , "a" : 0.30000000000000004 } ] `,
  String.raw`{"\u0061":17e307,"b":1152921504606847000,"\u0064":9007199254740991}`,
  objectWith(Array.from("abcdefghijklmnopqrs")),
];

/** The kinds of all faults in the text, according to two parsers. */
function expectedKinds(text: string): string[] {
  try {
    JSON.parse(text);
  } catch {
    return ["syntax"];
  }
  const kinds: string[] = [];
  const keys: Set<string>[] = [];
  visit(text, {
    onObjectBegin: () => void keys.push(new Set()),
    onObjectEnd: () => void keys.pop(),
    onObjectProperty: (key) => {
      if (!key.isWellFormed()) kinds.push("surrogate");
      if (keys.at(-1)?.has(key)) kinds.push("duplicate");
      keys.at(-1)?.add(key);
    },
    onLiteralValue: (value: unknown, offset, length) => {
      const token = text.slice(offset, offset + length);
      if (typeof value === "string" && !value.isWellFormed()) kinds.push("surrogate");
      if (typeof value !== "number" || Number.isSafeInteger(value)) return;
      if (!Number.isFinite(value) || (/^-?\d+$/.test(token) && JSON.stringify(value) !== token))
        kinds.push("number");
    },
  });
  return kinds;
}

test("finds a fault exactly if a parser does, in every text that is one edit away from ordinary JSON", () => {
  const edits = ["", ...Array.from('{}[]":,\\ \t\u0000-+.019abdeEu'), "999", "\\ud800", "\\udc00"];
  const found = new Set<string | undefined>();
  const wrong: string[] = [];
  for (const text of PLAIN)
    for (let at = 0; at <= text.length; at += 1)
      for (const edit of edits)
        for (const removed of [0, 1]) {
          const edited = text.slice(0, at) + edit + text.slice(at + removed);
          const [kind, expected] = [kindOf(edited), expectedKinds(edited)];
          found.add(kind);
          if (kind === undefined ? expected.length > 0 : !expected.includes(kind))
            wrong.push(edited);
        }
  expect(wrong).toEqual([]);
  expect(found).toEqual(new Set([undefined, "syntax", "number", "surrogate", "duplicate"]));
});

test("tells apart 300,000 keys, some of whose hashes are equal, and finds one duplicate among them", () => {
  const keys = Array.from({ length: 300_000 }, (_, id) => (id * 7_919).toString(36));
  expect(kindOf(objectWith(keys))).toBeUndefined();
  expect(scanJson(Buffer.from(objectWith([...keys, keys[5]])))?.key).toBe(keys[5]);
});

const value = fc
  .jsonValue({ stringUnit: "binary" })
  .map((one) => JSON.parse(JSON.stringify(one)) as unknown);

/** Indented, with reversed keys if requested, and with the escapes of Python and PHP. */
function respelled(one: unknown, isReversed = false): string {
  const reverse = (_: string, member: unknown): unknown =>
    isReversed && member?.constructor === Object
      ? Object.fromEntries(Object.entries(member).toReversed())
      : member;
  return ` ${JSON.stringify(one, reverse, "\t")}\r\n`
    .replaceAll("/", "\\/")
    .replaceAll(
      /[A-Z\u0080-\uffff]/g,
      (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`,
    );
}

test("compacts any spelling to that of JSON.stringify", async () => {
  await fc.assert(
    fc.property(value, (one) => {
      expect(kindOf(respelled(one))).toBeUndefined();
      expect(compactText(Buffer.from(respelled(one)))).toBe(JSON.stringify(one));
    }),
    RUNS,
  );
  expect(compactText(Buffer.from(String.raw`[1.0, 1E3, "\u000A\u0022\u001F"]`))).toBe(
    String.raw`[1.0,1E3,"\n\"\u001f"]`,
  );
});

test("reads and replaces the parts of objects and arrays", async () => {
  const objects = fc.dictionary(fc.constantFrom("a", "B", "é/", '"', "__proto__"), value);
  await fc.assert(
    fc.property(objects, fc.array(value), (object, array) => {
      const text = respelled(object);
      const members: [string, unknown][] = [];
      forEachMember(text, (key, part) => members.push([key, JSON.parse(part)]));
      expect(members).toEqual(Object.entries(object));
      expect(JSON.parse(partsOf(text, "B").B ?? "0")).toEqual("B" in object ? object["B"] : 0);
      const changed = JSON.parse(withParts(text, { a: "[7]", B: undefined })) as unknown;
      expect(changed).toEqual({ ...object, a: [7], B: undefined });
      expect(Array.from(itemsOf(respelled(array)), (item) => JSON.parse(item) as unknown)).toEqual(
        array,
      );
    }),
    RUNS,
  );
});

test("reading the parts of invalid text terminates", async () => {
  const text = fc.string({ unit: fc.constantFrom(...Array.from('{}[]":,\\ a1')) });
  await fc.assert(
    fc.property(fc.constantFrom("[", '{"a":'), text, (start, rest) => {
      expect([...itemsOf(start + rest)].length).toBeLessThanOrEqual(rest.length + 1);
      expect(withParts(start + rest, { b: "1" })).toMatch(/"b":1}$/);
    }),
    RUNS,
  );
});

test("two texts have the same digest exactly if their values are equal", async () => {
  const { small } = fc.letrec((tie) => ({
    small: fc.oneof(
      { maxDepth: 3 },
      fc.constantFrom(1, 2, "1", "", "[", "null", null, true),
      fc.array(tie("small"), { maxLength: 2 }),
      fc.dictionary(fc.constantFrom("a", "1"), tie("small"), { noNullPrototype: true }),
    ),
  }));
  const byDigest = new Map<string, unknown>();
  for (const one of [
    ...(await fc.sample(small, { seed: 1, numRuns: 20_000 })),
    ...(await fc.sample(value, RUNS)),
  ]) {
    const digest = jsonDigest(JSON.stringify(one));
    if (jsonDigest(respelled(one, true)) !== digest) expect.fail(`respelled ${respelled(one)}`);
    if (byDigest.has(digest) && !isDeepStrictEqual(byDigest.get(digest), one))
      expect.fail(`${JSON.stringify([one, byDigest.get(digest)])} collide`);
    byDigest.set(digest, one);
  }
  expect(byDigest.size).toBeGreaterThan(1_000);
  expect(jsonDigest("[1.0,1e3]")).toBe(jsonDigest("[1,1000]"));
});
