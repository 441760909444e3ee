// Tests that the torture test's journal check detects violations.
import { describe, expect, test } from "vitest";
import type { JournalLine } from "../../support/journal.js";
import { type Freeze, JournalChecker } from "../../e2e/torture/journal-check.js";

const line = (event: JournalLine["event"], fence: number, atNs: number, pid = fence) => ({
  event,
  id: "a",
  attempt: 1,
  fence,
  pid,
  node: String(pid),
  atNs: String(atNs),
});
const overlaps = (
  lines: readonly JournalLine[],
  freezes: readonly Freeze[] = [],
): readonly string[] => new JournalChecker(lines).overlaps(freezes).map(({ message }) => message);

describe("two runs of a task", () => {
  test("may follow one another", () => {
    const lines = [line("started", 1, 10), line("aborted", 1, 20), line("started", 2, 20)];

    expect(overlaps([...lines, line("ended", 2, 30)])).toEqual([]);
  });

  test("are reported if the first is still running when the second starts", () => {
    const lines = [line("started", 1, 10), line("started", 2, 20), line("ended", 1, 1_000_020)];

    expect(overlaps(lines)).toEqual(["run 1 stopped 1 ms after run 2 began"]);
  });

  test("are reported if the first has no recorded end but was active after the second started", () => {
    const lines = [line("started", 1, 10), line("running", 1, 18), line("started", 2, 20)];

    expect(overlaps(lines)).toEqual([]);
    expect(overlaps([...lines, line("running", 1, 25)])).toHaveLength(1);
  });

  test("may overlap if the first was frozen when the second started", () => {
    const lines = [line("started", 1, 10), line("started", 2, 20), line("ended", 1, 40)];

    expect(overlaps(lines, [{ pid: 1, fromNs: 12n, toNs: 41n }])).toEqual([]);
    expect(overlaps(lines, [{ pid: 2, fromNs: 12n, toNs: 41n }])).toHaveLength(1);
    expect(overlaps(lines, [{ pid: 1, fromNs: 21n, toNs: 41n }])).toHaveLength(1);
  });

  test("are reported if a resumed process starts a revoked assignment", () => {
    const lines = [
      line("started", 2, 10),
      line("ended", 2, 30),
      line("started", 1, 40),
      line("aborted", 1, 50),
    ];

    expect(overlaps(lines)).toHaveLength(1);
    expect(overlaps(lines, [{ pid: 1, fromNs: 5n, toNs: 45n }])).toHaveLength(1);
  });
});

test("a run after the one that completed the task is reported", () => {
  const lines = [line("started", 1, 10), line("ended", 1, 20), line("started", 2, 30)];
  const violationsFor = (status: string, fence: number) =>
    new JournalChecker(lines)
      .runsAfterCompletion(new Map([["a", { status, fence }]]))
      .map(({ message }) => message);

  expect(violationsFor("completed", 1)).toEqual(["run 2 began, and run 1 had completed it"]);
  expect(violationsFor("completed", 2)).toEqual([]);
  expect(violationsFor("running", 1)).toEqual([]);
});
