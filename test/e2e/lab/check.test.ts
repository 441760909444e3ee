import { mkdtempSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, describe, expect, test } from "vitest";
import { withBodies, withRealCode } from "../../support/lab-solutions.js";
import { check } from "../../../lab/check/check.js";
import type { PropertyName } from "../../../lab/check/properties.js";
import type { Failure } from "../../../lab/check/verdict.js";
import { EXERCISES } from "../../../lab/exercises.js";
import type { Solution } from "../../../lab/rules/substitute.js";

const directory = realpathSync(mkdtempSync(path.join(tmpdir(), "taskmesh-lab-test-")));
afterAll(() => rmSync(directory, { recursive: true }));

const MAX_TRACE_LINES = 14;

async function failureOf(solution: Solution): Promise<Failure> {
  const verdict = await check(solution);
  if (verdict.kind === "passed") throw new Error("the check passed");
  return verdict;
}

interface Mistake {
  readonly name: string;
  readonly mistake: string;
  /** Text of the real code, and its replacement. */
  readonly edit: readonly [string, string];
  readonly breaks: PropertyName;
}

const MISTAKES: readonly Mistake[] = [
  {
    name: "vote",
    mistake: "comparing logs by length",
    edit: ["lastLogTerm === voterLog.lastTerm", "true"],
    breaks: "leader completeness",
  },
  {
    name: "vote",
    mistake: "voting twice",
    edit: ["voter.vote === undefined && ", ""],
    breaks: "one vote per term",
  },
  {
    name: "count",
    mistake: "taking half for a majority",
    edit: ["granted >= majorityOf(voters.length)", "granted >= voters.length / 2"],
    breaks: "election safety",
  },
  {
    name: "count",
    mistake: "never conceding",
    edit: ['? "lost" :', '? "pending" :'],
    breaks: "contract",
  },
  {
    name: "append",
    mistake: "ignoring the previous entry's term",
    edit: [
      "!has(request.prevLogIndex, request.prevLogTerm)",
      "request.prevLogIndex > log.commit && log.term(request.prevLogIndex) === undefined",
    ],
    breaks: "log matching",
  },
  {
    name: "append",
    mistake: "overlooking compacted entries",
    edit: ["!has(index, term)", "log.term(index) !== term"],
    breaks: "core invariant",
  },
  {
    name: "commit",
    mistake: "counting replicas of an earlier term's entry",
    edit: [" && log.term(quorumMatchIndex) === currentTerm", ""],
    breaks: "commit safety",
  },
  {
    name: "pre-vote",
    mistake: "ignoring a working leader",
    edit: [" && !isLeaderActive", ""],
    breaks: "leader stability",
  },
  {
    name: "read",
    mistake: "reading without a quorum",
    edit: ["quorumIndex(quorum, ackedRoundOf) >= round", "true"],
    breaks: "linearizability",
  },
  {
    name: "read",
    mistake: "reading before the term's first commit",
    edit: ["commit >= termStart", "true"],
    breaks: "linearizability",
  },
  {
    name: "lease",
    mistake: "counting from the latest keepalive",
    edit: ["sentAtMs + leaseMs", "Math.max(sentAtMs, ...this.#sentAtMs.values()) + leaseMs"],
    breaks: "lease safety",
  },
  {
    name: "lease",
    mistake: "letting a grant shorten the lease",
    edit: ["Math.max(this.#expiresAtMs, sentAtMs + leaseMs)", "sentAtMs + leaseMs"],
    breaks: "contract",
  },
  {
    name: "fence",
    mistake: "accepting any result for a running task",
    edit: ["running?.fence === fence", "running !== undefined"],
    breaks: "fencing",
  },
];

describe.each(EXERCISES)("$name", ({ name }) => {
  test("the real code passes", async () => {
    const verdict = await check(withRealCode(directory, name));

    expect(verdict).toMatchObject({ kind: "passed" });
    expect(verdict).not.toMatchObject({ calls: 0 });
  });

  test("an empty function body fails", async () => {
    const { property, trace } = await failureOf(withBodies(directory, name));

    expect(property.name).not.toBe("compilation");
    expect(trace.join("\n")).toContain("returned undefined");
  });

  const mistakes = MISTAKES.filter((mistake) => mistake.name === name);
  if (mistakes.length === 0) throw new Error(`add a classic mistake for "${name}"`);

  test.each(mistakes)("$mistake violates $breaks", async ({ edit, breaks }) => {
    const { property, trace } = await failureOf(withRealCode(directory, name, edit));

    expect(property.name).toBe(breaks);
    expect(trace.length).toBeLessThanOrEqual(MAX_TRACE_LINES);
    expect(trace).toContainEqual(expect.stringContaining(" → "));
    expect(trace).toContainEqual(expect.stringMatching(/your code.*\n.*returned .*, expected/));
  });
});

describe("code that does not run", () => {
  test("a syntax error is reported with its line", async () => {
    const { property, detail } = await failureOf(withBodies(directory, "fence", "return (;"));

    expect(property.name).toBe("compilation");
    expect(detail).toMatch(/fence\.ts:\d+/);
  });

  test("a missing export is named", async () => {
    const solution = withBodies(directory, "fence");
    writeFileSync(solution.file, "export const other = 1;");

    expect((await failureOf(solution)).detail).toMatch(/"acceptsFence" is not exported/);
  });

  test("an exception is reported with its line and the console output before it", async () => {
    const body = 'console.log("asked by", request.from);\nthrow new Error("unfinished");';
    const { property, detail, trace } = await failureOf(withBodies(directory, "vote", body));

    expect(property.name).toBe("exception");
    expect(detail).toMatch(/shouldGrantVote threw Error: unfinished\n.*vote\.ts:\d+/);
    expect(trace.at(-1)).toMatch(/asked by n\d/);
  });

  test("an infinite loop is stopped", async () => {
    const { property } = await failureOf(withBodies(directory, "fence", "for (;;);"));

    expect(property.name).toBe("termination");
  });
});
