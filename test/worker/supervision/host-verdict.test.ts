// Tests which attempt is blamed for a host's exit, and what happens to the others.
import { describe, expect, test } from "vitest";
import { type HostEvidence, verdictOf } from "../../../src/worker/supervision/host-verdict.js";
import { assignmentOf } from "../support.js";

const attempts = new Map(
  ["resize", "mail", "late"].map((type, at) => [at + 1, assignmentOf(type, { taskId: type })]),
);
const EXITED = { kind: "exited", how: "its thread ended with exit code 1" } as const;

/** Returns the verdict for three attempts, of which the last had not started. */
function verdict(evidence: Partial<HostEvidence>) {
  const { results, culprit, why } = verdictOf({
    end: EXITED,
    fallen: undefined,
    blocked: undefined,
    heapMb: 512,
    attempts,
    before: new Map([[-1, { type: "cleanup", taskId: "ended" }]]),
    startedThrough: 2,
    ...evidence,
  });
  const reported = [...results.values()].map((result) =>
    result.kind === "given-back" ? (result.lost ? "lost" : "given back") : result.kind,
  );
  return { told: reported, culprit: culprit?.type, why };
}

describe("the exit of a host", () => {
  test("is blamed only on the attempt that caused it", () => {
    const blocked = { number: 1, forMs: 10_000 };

    expect(verdict({ blocked })).toEqual({
      told: ["failure", "given back", "given back"],
      culprit: "resize",
      why: "resize (task resize) blocked its thread for 10,000 ms",
    });
  });

  test.each([
    [
      "the host was blocked and could not be inspected",
      { blocked: { number: undefined, forMs: 1 } },
    ],
    ["the host was blocked outside any attempt", { blocked: { number: 0, forMs: 1 } }],
    [
      "an error was thrown outside any attempt",
      { fallen: { number: 0, how: "threw", error: undefined } },
    ],
    [
      "an error came from a finished attempt",
      { fallen: { number: 9, how: "threw", error: undefined } },
    ],
    ["the host ran out of memory", { end: { kind: "out-of-memory" } as const }],
    ["the host exited without reporting a cause", {}],
  ])("marks every started attempt as lost if the cause is ambiguous: %s", (_, evidence) => {
    expect(verdict(evidence)).toMatchObject({
      told: ["lost", "lost", "given back"],
      culprit: undefined,
    });
  });

  test.each([
    ["failure", { blocked: { number: undefined, forMs: 1 } }],
    ["failure", { end: { kind: "out-of-memory" } as const }],
    ["failure", {}],
    ["lost", { blocked: { number: 0, forMs: 1 } }],
    ["lost", { fallen: { number: 0, how: "threw", error: undefined } }],
  ])("is reported as %s for the only started attempt: %j", (reported, evidence) => {
    expect(verdict({ ...evidence, startedThrough: 1 }).told).toEqual([
      reported,
      "given back",
      "given back",
    ]);
  });

  test("hands back every attempt if none had started", () => {
    expect(verdict({ startedThrough: 0 }).told).toEqual(Array(3).fill("given back"));
  });
});
