// Tests the config file's JSON parser. Values match JSON.parse, and errors include their position.
import * as fc from "fast-check";
import { describe, expect, test } from "vitest";
import { JsonSyntaxError, parseJson } from "../../../../src/platform/config/json-source.js";

function syntaxErrorOf(text: string): string {
  try {
    parseJson(text);
  } catch (error) {
    if (!(error instanceof JsonSyntaxError)) throw error;
    return `${error.position.line}:${error.position.column} ${error.message}`;
  }
  return "no fault";
}

describe("parseJson", () => {
  test("returns the same value as JSON.parse for valid input", async () => {
    await fc.assert(
      fc.property(fc.jsonValue({ maxDepth: 4 }), fc.constantFrom(undefined, 2), (value, indent) => {
        const text = JSON.stringify(value, undefined, indent);
        expect(parseJson(text).value).toEqual(JSON.parse(text));
      }),
    );
  });

  test("never accepts input that JSON.parse rejects", async () => {
    const fragment = fc.constantFrom(
      "{",
      "}",
      "[",
      "]",
      ",",
      ":",
      '"a"',
      '"',
      "1",
      "01",
      "-",
      "true",
    );
    await fc.assert(
      fc.property(fc.array(fragment, { maxLength: 8 }), (parts) => {
        const text = parts.join("");
        const accepted = syntaxErrorOf(text) === "no fault";
        if (accepted) expect(() => JSON.parse(text) as unknown).not.toThrow();
      }),
      { numRuns: 2_000 },
    );
  });

  test("records the position of each key", () => {
    const { positions } = parseJson('{\n  "a": {\n    "b": [1,\n      2]\n  }\n}');

    expect(positions.get("a.b")).toEqual({ line: 3, column: 5 });
    expect(positions.get("a.b.1")).toEqual({ line: 4, column: 7 });
  });

  test.each([
    ['{\n  "a": 1\n  "b": 2\n}', '3:3 expected "}" or a comma, found "'],
    ['{"a": 1,}', '1:9 expected a key in double quotes, or "}"'],
    ['{"a": tru}', "1:7 expected a value, found tru"],
    ['{"a": 1', "1:8 unexpected end of input"],
    ['{"a": 1} x', "1:10 unexpected text after the closing brace"],
    ['{"a": "x\n"}', "1:7 unterminated string or invalid escape"],
    ['{\n"a": 1,\n"a": 2}', '3:1 duplicate key "a"'],
    ["{a: 1}", '1:2 expected a key in double quotes, or "}"'],
    ['{"a" = 1}', '1:6 expected ":" after the key "a", found ='],
    ["[1,]", "1:4 expected a value, found ]"],
    ["[1}", '1:3 expected "]" or a comma, found }'],
    ["[1.]", "1:2 incomplete number"],
    ["{\r\n// note\r\n}", "2:1 JSON does not allow comments"],
    ["", "1:1 unexpected end of input"],
    ['{"a": "\\ud800"}', "1:7 the string contains an unpaired surrogate: send well-formed Unicode"],
    ["[".repeat(40), "1:34 nested deeper than 32"],
  ])("reports the error in %j with its position", (text, expected) => {
    expect(syntaxErrorOf(text)).toBe(expected);
  });
});
