// Tests which attempt is blamed for a host's exit, and what happens to the others.
import { describe, expect, test } from "vitest";
import { type HostEvidence, verdictOf } from "../../../../src/worker/supervision/host-verdict.js";
import { assignmentOf } from "../../../support/worker/support.js";

const attempts = new Map(
  ["resize", "mail", "late"].map((type, index) => [
    index + 1,
    assignmentOf(type, { taskId: type }),
  ]),
);
const EXITED = { kind: "exited", cause: "its thread ended with exit code 1" } as const;

/** Returns the verdict for three attempts, of which the last had not started. */
function verdict(evidence: Partial<HostEvidence>) {
  const { results, culprit, description } = verdictOf({
    end: EXITED,
    crashReport: undefined,
    blocked: undefined,
    heapMb: 512,
    attempts,
    finishedAttempts: new Map([[-1, { type: "cleanup", taskId: "ended" }]]),
    startedThrough: 2,
    ...evidence,
  });
  const reported = [...results.values()].map((result) =>
    result.kind === "handed-back" ? (result.lost ? "lost" : "given back") : result.kind,
  );
  return { reported, culprit: culprit?.type, description };
}

describe("the exit of a host", () => {
  test("is blamed only on the attempt that caused it", () => {
    const blocked = { number: 1, forMs: 10_000 };

    expect(verdict({ blocked })).toEqual({
      reported: ["failure", "given back", "given back"],
      culprit: "resize",
      description: "resize (task resize) blocked its thread for 10,000 ms",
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
      { crashReport: { number: 0, cause: "threw", error: undefined } },
    ],
    [
      "an error came from a finished attempt",
      { crashReport: { number: 9, cause: "threw", error: undefined } },
    ],
    ["the host ran out of memory", { end: { kind: "out-of-memory" } as const }],
    ["the host exited without reporting a cause", {}],
  ])("marks every started attempt as lost if the cause is ambiguous: %s", (_, evidence) => {
    expect(verdict(evidence)).toMatchObject({
      reported: ["lost", "lost", "given back"],
      culprit: undefined,
    });
  });

  test.each([
    ["failure", { blocked: { number: undefined, forMs: 1 } }],
    ["failure", { end: { kind: "out-of-memory" } as const }],
    ["failure", {}],
    ["lost", { blocked: { number: 0, forMs: 1 } }],
    ["lost", { crashReport: { number: 0, cause: "threw", error: undefined } }],
  ])("is reported as %s for the only started attempt: %j", (reported, evidence) => {
    expect(verdict({ ...evidence, startedThrough: 1 }).reported).toEqual([
      reported,
      "given back",
      "given back",
    ]);
  });

  test("hands back every attempt if none had started", () => {
    expect(verdict({ startedThrough: 0 }).reported).toEqual(Array(3).fill("given back"));
  });
});
