// Parsing a batch item by item must agree with parsing it whole.
import * as fc from "fast-check";
import { expect, test } from "vitest";
import { batchItems } from "../../../src/gateway/http/batch-body.js";

function valuesOf(text: string): unknown[] {
  return Array.from(batchItems({ format: "json", text }, 100), (item) =>
    item.kind === "value" ? item.value : item.problem,
  );
}

test("an array yields each item's fields, with its data as the text that JSON.stringify writes", async () => {
  const task = fc.record({ data: fc.jsonValue(), other: fc.jsonValue({ maxDepth: 2 }) });
  await fc.assert(
    fc.property(fc.array(task), fc.nat(2), (tasks, indent) => {
      const text = JSON.stringify(tasks, null, indent);
      const expected = tasks.map(({ data, other }) => ({
        data: JSON.stringify(data),
        other: JSON.parse(JSON.stringify(other)) as unknown,
      }));
      expect(valuesOf(text)).toEqual(expected);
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
  expect(valuesOf(`[{${" ".repeat(10_000)}"data":1}]`)).toEqual([{ data: "1" }]);
});
