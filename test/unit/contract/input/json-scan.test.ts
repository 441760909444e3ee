// Compares the scan with the validation by parsing, which texts of this size always get.
import { expect, test } from "vitest";
import { isPlainJson } from "../../../../src/contract/input/json-scan.js";
import { jsonFaultOf, MAX_JSON_DEPTH } from "../../../../src/contract/input/json-text.js";

const passes = (text: string): boolean => isPlainJson(Buffer.from(text), MAX_JSON_DEPTH);
const nested = (levels: number): string => "[".repeat(levels) + "]".repeat(levels);
const objectWith = (keys: readonly unknown[]): string =>
  `{${keys.map((key) => `"${String(key)}":1`).join()}}`;

const PLAIN = [
  String.raw`{"a":[1,-0.5,2e-7,1E+21,true,false,null],"b":{"a":{},"b":[]},"é":"\n\"\\\/"}`,
  String.raw` [ "\ud83d\ude00\u00e9" , { "ab" : 900719925474099 , "a" : 0.30000000000000004 } ] `,
  objectWith(Array.from("abcdefghijklmnopqrs")),
];

test("ordinary JSON passes", () => {
  const manyKeys = objectWith(Array.from({ length: 100_000 }, (_, id) => id));
  expect([...PLAIN, nested(MAX_JSON_DEPTH), manyKeys].filter((text) => !passes(text))).toEqual([]);
});

test("no text that is one edit away from ordinary JSON passes if it has a fault", () => {
  const edits = ["", ...Array.from('{}[]":,\\ \t\u0000-+.019abdeEu'), "999", "\\ud800", "\\udc00"];
  let faults = 0;
  const missed: string[] = [];
  for (const text of PLAIN)
    for (let at = 0; at <= text.length; at += 1)
      for (const edit of edits)
        for (const removed of [0, 1]) {
          const edited = text.slice(0, at) + edit + text.slice(at + removed);
          if (jsonFaultOf(edited) === undefined) continue;
          faults += 1;
          if (passes(edited)) missed.push(edited);
        }
  expect(missed).toEqual([]);
  expect(faults).toBeGreaterThan(5_000);
});

test.each([
  ["too much depth", nested(MAX_JSON_DEPTH + 1), "nested"],
  ["a rounded integer", "9007199254740993", "safe integer"],
  ["a duplicate key with an escape", String.raw`{"a":1,"\u0061":2}`, "duplicate"],
  ["an unpaired surrogate", '"\ud800"', "surrogate"],
])("a long text with %s is rejected", (_, value, problem) => {
  expect(jsonFaultOf(value + " ".repeat(1_000))?.problem).toContain(problem);
});

test("a long text on which the scan gives up is accepted if it is valid", () => {
  const text = String.raw`{"\u0061":9007199254740991}` + " ".repeat(1_000);
  expect([passes(text), jsonFaultOf(Buffer.from(text))]).toEqual([false, undefined]);
});
