// Parsing a batch item by item must agree with parsing it whole.
import fc from "fast-check";
import { expect, test } from "vitest";
import { configSchema } from "../../../src/platform/config/schema.js";
import { batchItems } from "../../../src/gateway/http/batch-body.js";

const { limits } = configSchema.parse({ limits: { bodyBytes: 4_096 } });

function valuesOf(text: string): unknown[] {
  return Array.from(batchItems({ format: "json", text }, limits), (item) =>
    item.kind === "value" ? item.value : item.problem,
  );
}

test("an array yields the same values as JSON.parse", () => {
  fc.assert(
    fc.property(fc.array(fc.jsonValue({ maxDepth: 2 })), fc.nat(2), (values, indent) => {
      const text = JSON.stringify(values, null, indent);
      expect(valuesOf(text)).toEqual(JSON.parse(text));
    }),
    { seed: 1, numRuns: 100 },
  );
});

test.each(["[", "[1,]", "[,1]", "[1}", "[1]]", "[1][2]", "[{]}]", '["]', "[1 2]", "[[1]"])(
  "%s is malformed",
  (text) => {
    expect(() => valuesOf(text)).toThrow(expect.objectContaining({ status: 400 }) as Error);
  },
);

test("indentation does not count towards the size of an item", () => {
  expect(valuesOf(`[{${" ".repeat(10_000)}"data":1}]`)).toEqual([{ data: 1 }]);
});
