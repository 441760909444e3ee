// Tests which untrusted JSON is rejected, and the path reported for each error.
import { describe, expect, it } from "vitest";
import { MAX_JSON_DEPTH } from "../../../../src/contract/input/json-scan.js";
import { jsonFaultOf, stringifyField } from "../../../../src/contract/input/json-text.js";

const nested = (levels: number): string => `${"[".repeat(levels)}${"]".repeat(levels)}`;

/** Prepends the start of the text as the test title. */
const withTitle = <Rest extends readonly unknown[]>([text, ...rest]: readonly [string, ...Rest]) =>
  [text.slice(0, 40), text, ...rest] as const;

/** Returns the error as `path problem`. */
function errorOf(text: string): string | undefined {
  const fault = jsonFaultOf(text);
  return fault && `${fault.path.join(".")} ${fault.problem}`.trim();
}

describe("invalid JSON is rejected with the error's path", () => {
  it.each(
    (
      [
        ["1e999", /^is outside the supported number range/],
        ['{"a":[1,-1e999]}', /^a\.1 is outside the supported number range/],
        [
          "9007199254740993",
          /^is outside the safe integer range and would be read as 9007199254740992/,
        ],
        ['{"ids":[1,12345678901234567890]}', /^ids\.1 is outside the safe integer range/],
        ['{"x":"9007199254740993","y":-9007199254740993}', /^y is outside the safe integer range/],
        ['{"a":1,"b":{"c":1,"c":2}}', /^b has a duplicate key "c"/],
        ['{"a":1,"\\u0061":2}', /^ ?has a duplicate key "a"/],
        ['[{"__proto__":1,"__proto__":2}]', /^0 has a duplicate key "__proto__"/],
        ['{"a":["\\ud800"]}', /^a\.0 contains an unpaired surrogate/],
        ['{"\\udc00":1}', /^\uFFFD contains an unpaired surrogate/],
        ['"\ud800"', /^contains an unpaired surrogate/],
        ['{"é😀":1,"\\u00e9\\ud83d\\ude00":2}', /^has a duplicate key "é😀"/],
        [`1${"0".repeat(309)}.5`, /^is outside the supported number range/],
        ["[1.8e308]", /^0 is outside the supported number range/],
        ['{"a":1e999,"b":x}', /^is not JSON: unexpected "x" at position 15$/],
        [nested(MAX_JSON_DEPTH + 1), /is nested more than 100 levels deep$/],
        [nested(200_000), /is nested more than 100 levels deep$/],
      ] as const
    ).map(withTitle),
  )("%s", (_title, text, expectedError) => {
    expect(errorOf(text)).toMatch(expectedError);
  });

  it.each(["", "{", "[1,]", "nul", "'a'"])("invalid syntax: %s", (text) => {
    expect(jsonFaultOf(text)).toMatchObject({ kind: "syntax", path: [] });
  });
});

describe("valid JSON is accepted unchanged", () => {
  it.each(
    [
      nested(MAX_JSON_DEPTH),
      "9007199254740991",
      // Outside the safe integer range, but it round-trips to the same digits.
      "1152921504606847000",
      "6.02214076e23",
      "1e-400",
      "1.7e308",
      "0e999",
      "0.1234567890123456789",
      '"\\ud83d\\ude00"',
      '{"a":{"a":{"a":1}},"b":[{"a":1},{"a":1}]}',
      // Text that looks like keys.
      '{"a":"\\"b\\":1,\\"b\\":2"}',
      '{"a\\"":1,"a":"\\\\"}',
      '[{},[],"","\\u0000",null,true,false,-0]',
    ].map((text) => withTitle([text])),
  )("%s", (_title, text) => {
    expect(errorOf(text)).toBeUndefined();
  });
});

it("accepts any finite number written by JSON.stringify", () => {
  const numbers = [2 ** 53, 2 ** 60, 2 ** 64, 1e21, 1e300, 123456789012345680000, -(2 ** 63)];

  expect(errorOf(JSON.stringify(numbers))).toBeUndefined();
});

describe("a value to store", () => {
  class Money {
    readonly #cents = 999;
    get cents(): number {
      return this.#cents;
    }
  }
  class Token {
    readonly #text = "secret";
    reveal(): string {
      return this.#text;
    }
  }
  class Price extends Money {
    readonly currency = "EUR";
  }

  it.each<[string, unknown]>([
    [
      "data.users.1.tags is a Set; convert it with Array.from()",
      { users: [{}, { tags: new Set([1]) }] },
    ],
    ["data is a Map", new Map()],
    ["data.total is not a finite number", { total: NaN }],
    ["data.id is a BigInt", { id: 1n }],
    ["data.0 is undefined", [undefined]],
    ["data.at is an invalid Date", { at: new Date(NaN) }],
    ["data.user is a Promise", { user: Promise.resolve() }],
    ["data.cause is an Error", { cause: new TypeError("no") }],
    ["data.done is a function", { done: () => 1 }],
    ["data.0 is binary data", [Buffer.from("a")]],
    ["data is binary data", new Float32Array(1)],
    ["data is a RegExp", /a/],
    ["data is an object without public fields", new Token()],
    ["data.0 is an object without public fields", [Object.create({ inherited: 1 })]],
    ["data.ids is a Map Iterator", { ids: new Map().keys() }],
    ["data.tags is a Set", { toJSON: () => ({ tags: new Set() }) }],
    ["data is an object whose cents is not a public field", new Money()],
    ["data.price is an object whose cents is not a public field", { price: new Price() }],
  ])("is rejected: %s", (message, value) => {
    expect(() => stringifyField("data", value)).toThrow(message);
  });

  it("may have dates, instances and omitted properties", () => {
    class Order {
      readonly id = 1;
      get label(): string {
        return `order ${this.id}`;
      }
    }
    const value = [
      new Date(0),
      new Order(),
      new URL("a:b"),
      { omitted: undefined },
      Object.create(null),
    ];

    expect(stringifyField("data", value)).toBe(JSON.stringify(value));
    expect(stringifyField("result", [1, undefined])).toBe("[1,null]");
  });
});
