import { describe, expect, it } from "vitest";
import {
  isSimpleSubmission,
  submission,
} from "../../../src/gateway/submissions/submission-schema.js";

const TEXTS = [
  "",
  "a",
  "high",
  "toString",
  "a b",
  "\t",
  "\ud800",
  "ä",
  "x".repeat(129),
  "x".repeat(257),
];
const NUMBERS = [-1, 0, 1, 9, 10, 0.5, 1_000, 1_001, 86_400_000, 86_400_001, 2 ** 53, NaN];
const VALUES = [...TEXTS, ...NUMBERS, null, true, undefined, [], ["a"], {}, { a: "b" }];
const FIELDS = [...Object.keys(submission.shape), "unknown", "__proto__", "constructor"];

describe("isSimpleSubmission", () => {
  it.each(FIELDS)("accepts no %s that the schema rejects or changes", (field) => {
    for (const value of VALUES) {
      const body: unknown = Object.fromEntries([
        ["type", "a"],
        [field, value],
      ]);
      if (isSimpleSubmission(body)) expect(submission.safeParse(body).data).toEqual(body);
    }
  });

  it("accepts typical submissions", () => {
    const body = { type: "email", data: { to: "a" }, queue: "mails", priority: "high", delayMs: 5 };
    expect(isSimpleSubmission(body)).toBe(true);
    expect(isSimpleSubmission({ ...body, idempotencyKey: "a", uniqueKey: "b", priority: 9 })).toBe(
      true,
    );
  });

  it.each([null, [], "text", {}, { data: 1 }])("leaves %j to the schema", (body) => {
    expect(isSimpleSubmission(body)).toBe(false);
  });
});
