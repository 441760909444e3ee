import { mkdtempSync, readFileSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, describe, expect, test } from "vitest";
import { check } from "../../../lab/check/check.js";
import { EXERCISES } from "../../../lab/exercises.js";
import { report } from "../../../lab/report/report.js";
import { type Edit, failureOf, withBodies, withSolution } from "../../support/lab-solutions.js";
import { MISTAKES, NO_OP, SMALL_BATCHES } from "./mistakes.js";

const directory = realpathSync(mkdtempSync(path.join(tmpdir(), "taskmesh-lab-test-")));
afterAll(() => rmSync(directory, { recursive: true }));

const MAX_TRACE_LINES = 30;

describe.each(EXERCISES)("$name", (exercise) => {
  const { name } = exercise;

  test("a plain solution passes", async () => {
    const verdict = await check(withSolution(directory, name));

    expect(verdict.kind === "passed" || report(exercise, verdict)).toBe(true);
    expect(verdict).not.toMatchObject({ calls: 0 });
  });

  test("the starter file fails, and names what to write first", async () => {
    const { detail } = await failureOf(withBodies(directory, name));

    expect(detail).toMatch(/the result of \w+ is undefined|returned undefined|got no task/);
  });

  const mistakes = MISTAKES[name];
  if (mistakes === undefined) throw new Error(`add a typical mistake for "${name}"`);

  test.each(mistakes)("$mistake violates $breaks", async ({ edits, breaks, shows }) => {
    const failure = await failureOf(withSolution(directory, name, ...edits));
    const [, trace = ""] = report(exercise, failure).split(/^Trace .*\n/m);

    expect(failure.property.name).toBe(breaks);
    expect(trace).toMatch(shows);
    expect(trace.split("\n").length).toBeLessThanOrEqual(MAX_TRACE_LINES);
  });
});

test.each<[string, string, ...Edit[]]>([
  ["vote", "the Raft paper's rule", [" && voter.leader === undefined", ""]],
  ["count", "waiting for a timeout instead of conceding", ['? "lost" :', '? "pending" :']],
  ["lease", "giving up the lease early", ["sentAtMs + leaseMs", "sentAtMs + 0.9 * leaseMs"]],
  [
    "balancer",
    "counting the new task",
    ["(this.#unfinished.get(id) ?? 0) / slots", "((this.#unfinished.get(id) ?? 0) + 1) / slots"],
  ],
  [
    "snapshot",
    "no-ops, batches and the paper's timeouts",
    NO_OP,
    SMALL_BATCHES,
    ["= 100;", "= 50;"],
    ["= 400;", "= 150;"],
  ],
])("%s also accepts %s", async (name, _, ...edits) => {
  const solution = withSolution(directory, name, ...edits);
  const verdict = await check(solution);

  expect(verdict.kind === "passed" || report(solution.exercise, verdict)).toBe(true);
});

test("the course shows the real report for a vote that was not saved", async () => {
  const { edits = [] } =
    MISTAKES["election"]?.find(({ mistake }) => mistake === "not saving the vote") ?? {};
  const solution = withSolution(directory, "election", ...edits);
  const course = readFileSync(new URL("../../../lab/README.md", import.meta.url), "utf8");

  expect(course).toContain(report(solution.exercise, await failureOf(solution)));
});

test("a failure shrinks to the one fault that causes it", async () => {
  const edit: Edit = ["for (const task of this.#fences.keys()) this.#extend(task);", ""];
  const { steps } = await failureOf(withSolution(directory, "takeover", edit));
  const faults = steps
    .filter(({ kind }) => kind === "fault")
    .map(({ node, text }) => `${node} ${text}`);

  expect(faults).toEqual(["coordinator crashes", "coordinator restarts"]);
});

test.each([
  ["this.startMs = Date.now();", /time is simulated; use host\.now.*\n.*registry\.ts:\d+/],
  ["setInterval(() => {}, 1000);", /use host\.setTimer/],
  ["return Promise.resolve();", /must not be async/],
  [
    'try { this.host.send("redis", {}); } catch {}',
    /the recipient is 'redis'.*\n.*registry\.ts:\d+/,
  ],
  ['this.host.send("registry", { seen: new Map() });', /without a Map or Set/],
  [
    'if ((Member.starts = (Member.starts ?? 0) + 1) === 1) throw new Error("once");',
    /static variables/,
  ],
])("%s is rejected with a remedy", async (code, remedy) => {
  const solution = withSolution(directory, "registry", ["start(): void {", `$& ${code}`]);

  expect((await failureOf(solution)).detail).toMatch(remedy);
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
    const { property, detail, steps } = await failureOf(withBodies(directory, "vote", body));

    expect(property.name).toBe("exception");
    expect(detail).toMatch(/shouldGrantVote threw Error: unfinished\n.*vote\.ts:\d+/);
    expect(steps.at(-2)?.text).toMatch(/asked by n\d/);
  });

  test("an infinite loop is stopped", async () => {
    const { property, detail } = await failureOf(withBodies(directory, "fence", "for (;;);"));

    expect(property.name).toBe("termination");
    expect(detail).toContain("acceptsFence did not return");
  });
});
