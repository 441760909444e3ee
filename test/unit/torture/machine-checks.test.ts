import { appendFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { describe, expect, onTestFinished, test } from "vitest";
import {
  FAULT_NAMES,
  FAULTS,
  isNamedBy,
  labelOf,
  parseSelection,
} from "../../e2e/deploy/servers/fault-catalogue.js";
import { Journal, type JournalEntry } from "../../e2e/deploy/servers/journal.js";
import type { Finding } from "../../e2e/deploy/servers/servers.js";
import { type Step, stepsOf } from "../../e2e/torture/machines/sequence.js";

const HOSTS = ["n1", "n2", "n3"];

function firstSteps(seed: number, count: number): Step[] {
  const steps = stepsOf(seed, HOSTS);
  return Array.from({ length: count }, () => steps.next().value);
}

function lineOf(event: JournalEntry["event"], id: string, sentAtMs: number, atMs: number): string {
  return `${JSON.stringify({ kind: "native", event, id, sentAtMs, atMs })}\n`;
}

function journalOf(...lines: string[]): Journal {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-journal-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  const journal = new Journal(path.join(folder, "journal.jsonl"));
  appendFileSync(journal.file, lines.join(""));
  return journal;
}

describe("the sequence of machine faults", () => {
  test("depends only on the seed", () => {
    const labels = (seed: number) => firstSteps(seed, 10).map(labelOf);

    expect(labels(1)).toEqual(labels(1));
    expect(labels(1)).not.toEqual(labels(2));
  });

  test("has every fault before it repeats one, and removes the machines in turn", () => {
    const steps = firstSteps(1, FAULT_NAMES.length);

    expect(steps.map(({ fault }) => fault).sort()).toEqual(FAULT_NAMES.toSorted());
    expect(
      steps
        .slice(0, 3)
        .map(({ removal }) => removal.host)
        .sort(),
    ).toEqual(HOSTS);
  });

  test("rejects an unknown fault, and a role that does not suit the fault", () => {
    expect(parseSelection("cut:leader-primary")).toEqual({
      fault: "cut",
      target: "leader-primary",
    });
    expect(() => parseSelection("fire")).toThrow("unknown fault");
    expect(() => parseSelection("cut:leader")).toThrow("unknown target");
  });
});

test("a finding names a fault only with the right part and machine", () => {
  const finding = (node: string, part: Finding["part"], peer: string | null = null) => ({
    node,
    part,
    peer,
    message: "",
  });

  expect(isNamedBy(finding("n1", "disk"), FAULTS["full-disk"], ["n1"])).toBe(true);
  expect(isNamedBy(finding("n1", "node"), FAULTS["full-disk"], ["n1"])).toBe(false);
  expect(isNamedBy(finding("n2", "disk"), FAULTS["full-disk"], ["n1"])).toBe(false);
  expect(isNamedBy(finding("n2", "link", "n1"), FAULTS["closed-6380"], ["n1"])).toBe(true);
  expect(isNamedBy(finding("n3", "redis-access"), FAULTS.cut, ["n1", "n2"])).toBe(false);
});

describe("the journal of the applications", () => {
  test("counts a pause at the start, in the middle and at the end of a period", () => {
    const journal = journalOf(lineOf("finished", "a", 0, 30), lineOf("finished", "b", 0, 50));

    expect(journal.longestPauseMs("native", 0, 60)).toBe(30);
    expect(journal.longestPauseMs("native", 25, 60)).toBe(20);
    expect(journal.longestPauseMs("native", 25, 90)).toBe(40);
    expect(journal.longestPauseMs("Celery", 25, 90)).toBe(65);
  });

  test("takes only a new task as proof that work has resumed", () => {
    const journal = journalOf(lineOf("finished", "a", 5, 20), lineOf("finished", "b", 15, 40));

    expect(journal.resumedAfterMs("native", 10)).toBe(30);
    expect(journal.idleSince(10)).toEqual(["BullMQ", "Celery"]);
    expect(journal.idleSince(15)).toContain("native");
  });

  test("reports a task as unfinished until its line is complete", () => {
    const finished = lineOf("finished", "a", 0, 2);
    const journal = journalOf(lineOf("acknowledged", "a", 0, 1), finished.slice(0, 10));
    expect(journal.unfinished(5)).toMatchObject([{ id: "a" }]);

    appendFileSync(journal.file, finished.slice(10));

    expect(journal.unfinished(5)).toEqual([]);
  });
});
