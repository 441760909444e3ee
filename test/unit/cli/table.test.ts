// Tests tables and key-value pairs at a given terminal width and in a pipe.
import { describe, expect, test } from "vitest";
import { textOf } from "../../../src/tooling/gateway-client.js";
import { clipLine, truncate, formatPairs } from "../../../src/cli/terminal/output.js";
import { type Column, table, relativeTime } from "../../../src/cli/terminal/table.js";

const columns: readonly (string | Column)[] = [
  "ID",
  { title: "QUEUE", minWidth: 5 },
  { title: "ATTEMPTS", narrow: { title: "TRY" } },
  { title: "CREATED", narrow: { title: "AGE", cell: (iso) => iso.slice(11, 13) } },
  { title: "PID", isOptional: true },
];
const rows = [
  ["01ABCDEF", "a-long-queue", "1/3", "2026-01-01T10:00:00.000Z", "4711"],
  ["01ABCDEG", "mail", "2/3", "2026-01-01T11:00:00.000Z", "4712"],
];

describe("a table", () => {
  test("is as wide as its content without a terminal", () => {
    expect(table(columns, rows, Number.POSITIVE_INFINITY)).toEqual([
      "ID        QUEUE         ATTEMPTS  CREATED                   PID",
      "01ABCDEF  a-long-queue  1/3       2026-01-01T10:00:00.000Z  4711",
      "01ABCDEG  mail          2/3       2026-01-01T11:00:00.000Z  4712",
    ]);
  });

  test("first uses narrow formats, then truncates, then drops columns", () => {
    expect(table(columns, rows, 40)[1]).toBe("01ABCDEF  a-long-queue  1/3  10   4711");
    expect(table(columns, rows, 35)[1]).toBe("01ABCDEF  a-long-q…  1/3  10   4711");
    expect(table(columns, rows, 27)[1]).toBe("01ABCDEF  a-lo…  1/3  10");
  });

  test.each([80, 60, 40, 30, 27])("fits a terminal of %i columns", (width) => {
    for (const line of table(columns, rows, width)) expect(line.length).toBeLessThanOrEqual(width);
  });
});

test("a long value wraps with a hanging indent, and a long word is not split", () => {
  expect(formatPairs([["tasks", "pending 1   running 2   dead 3"]], 20)).toEqual([
    "tasks  pending 1",
    "       running 2",
    "       dead 3",
  ]);
  expect(formatPairs([["id", "0123456789"]], 8)).toEqual(["id  0123456789"]);
});

test("formats past and future times relative to now", () => {
  const nowMs = Date.parse("2026-01-01T12:00:00Z");
  const at = (iso: string) => relativeTime(iso, nowMs);

  expect(at("2026-01-01T11:59:55Z")).toBe("5s");
  expect(at("2026-01-01T11:00:00Z")).toBe("1h");
  expect(at("2026-01-04T13:00:00Z")).toBe("in 3d");
  expect(at("")).toBe("");
});

test("escapes terminal control characters in untrusted text", () => {
  expect(textOf("a\u001b[2Jb\u0000")).toBe("a\\u001b[2Jb\\u0000");
  expect(textOf({ a: "\u009b" })).toBe('{"a":"\\u009b"}');
  expect(textOf("two\nlines")).toBe("two\nlines");
});

test("prints a deeply nested value, or a placeholder if this Node.js cannot serialize it", () => {
  const text = `${"[".repeat(50_000)}${"]".repeat(50_000)}`;

  expect([text, "(nested too deep to be shown)"]).toContain(textOf(JSON.parse(text)));
});

describe("wide and combining characters", () => {
  const typeColumns = [{ title: "TYPE", minWidth: 6 }, "N"];
  const types = [
    ["メール送信", "1"],
    ["cafe\u0301", "2"],
  ];

  test("are aligned by terminal column", () => {
    expect(table(typeColumns, types, 80)).toEqual([
      "TYPE        N",
      "メール送信  1",
      "cafe\u0301        2",
    ]);
    expect(
      formatPairs([
        ["名前", "a"],
        ["id", "b"],
      ]),
    ).toEqual(["名前  a", "id    b"]);
  });

  test("are not measured throughout a value of millions", () => {
    const value = "é日 ".repeat(2_000_000);

    expect(truncate(value, 5)).toBe("é日 …");
    expect(formatPairs([["data", value]], 80).map((line) => line.endsWith(value))).toEqual([true]);
  });

  test("are truncated by terminal column and never split", () => {
    expect(table(typeColumns, types, 11)[1]).toBe("メール…  1");
    expect(truncate(`a ${"b".repeat(9)}`, 6)).toBe("a bbb…");
    expect(clipLine("██ abc", 4)).toBe("██ a");
    expect(truncate("👍🏽👍🏽👍🏽", 4)).toBe("👍🏽…");
    expect(clipLine("\u001b[31m送信\u001b[39mab", 3)).toBe("\u001b[31m送\u001b[39m");
  });
});
