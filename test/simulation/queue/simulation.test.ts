import { spawnSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { compile } from "./compile.mjs";
import { FAULT_NAMES } from "./faults.js";
import { FIXED_RUNS, SEEDS } from "./fixed-runs.mjs";
import { POINTS } from "./mesh.js";
import { COVERED_FILES, OUT_OF_REACH, RARE_BRANCHES } from "./rare-branches.js";
import { ACTIONS, formatTrace, generateTrace, parseTrace, shrink } from "./trace.js";

/** The first does not concern the queue, and only logs of mesh version 3 have the second. */
const UNSIMULATED_COMMANDS = ["Command changeTokens", "Command keep"];

interface Report {
  readonly digests: string[];
  readonly features: Record<string, number>;
  readonly branches: Record<string, number>;
}

let folder: string;
let fixed: ReturnType<typeof run>;

function run(...flags: string[]): Report & { failures: string[] } {
  const args = [join(folder, "main.mjs"), "--json", "--no-shrink", ...flags];
  const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
  expect(stderr).toBe("");
  const lines = stdout.trim().split("\n");
  const report = JSON.parse(lines.at(-1) ?? "") as Report;
  return { ...report, failures: lines.filter((line) => line.startsWith("seed ")) };
}

/** The fields of a message's oneof, named as in coverage.ts. */
function kindsOf(file: string, message: string): string[] {
  const proto = readFileSync(
    new URL(`../../../proto/mesh/v1/${file}.proto`, import.meta.url),
    "utf8",
  );
  const [, body = ""] =
    new RegExp(`message ${message} {[^}]*oneof kind {([^}]*)`).exec(proto) ?? [];
  expect(body).not.toBe("");
  return Array.from(body.matchAll(/(\w+) = \d+;/g), ([, field = ""]) =>
    `${message} ${field}`.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase()),
  );
}

beforeAll(async () => {
  folder = await compile();
  fixed = run(...FIXED_RUNS.flatMap((trace) => ["--replay", trace]));
}, 600_000);
afterAll(() => rmSync(folder, { recursive: true }));

test("the fixed runs break no guarantee", () => {
  expect(fixed.failures).toEqual([]);
  expect(new Set(fixed.digests).size).toBe(FIXED_RUNS.length);
});

test("the fixed runs cover every command, transaction change, action and fault", () => {
  const features = [
    ...kindsOf("command", "Command"),
    ...["Change", "Condition", "Placement"].flatMap((message) => kindsOf("transaction", message)),
    ...Object.keys(ACTIONS).map((name) => `action ${name}`),
    ...FAULT_NAMES.map((name) => `fault ${name}`),
    ...POINTS.map((name) => `point ${name}`),
    "prefetch",
    "rollback",
    "rollback of a journal",
    "outcome of a child",
    "predicted number",
    "predicted ID",
    "predicted key",
    "scheduler iteration",
    "predicted verdict",
    "rejected transaction",
    "resend to a new leader",
    "resend of a settled call",
    "lost key",
    ...["task:", "idempotent:", "steps:", "keyed:", "all", "listed", "due"].map(
      (kind) => `call without ${kind}`,
    ),
    ...[
      "a producer's task",
      "a producer's large value",
      "a task from an attempt that is not running",
      "a write that needs no memory",
      "a write within the reserve",
      "a value within its attempt's allowance",
      "a Celery result without an attempt",
      "a task is handed back",
    ].map((decision) => `full Redis: ${decision}`),
  ];

  expect(features.filter((feature) => !fixed.features[feature])).toEqual(UNSIMULATED_COMMANDS);
});

test("the fixed runs reach the leader's rare branches", () => {
  const names = Object.keys(fixed.branches);
  const ofFiles = COVERED_FILES.map((file) => names.filter((name) => name.startsWith(`${file}: `)));

  const unreached = [...ofFiles.flat(), ...RARE_BRANCHES].filter((name) => !fixed.branches[name]);

  expect(ofFiles).not.toContainEqual([]);
  expect(unreached.sort()).toEqual(OUT_OF_REACH.toSorted());
});

test("a seed reproduces its run in another process and Redis, whatever ran before it", () => {
  const seeds = SEEDS.slice(1, 5).reverse();

  const { digests } = run(
    ...seeds.flatMap((seed) => ["--replay", formatTrace(generateTrace(seed))]),
  );

  expect(digests).toEqual(seeds.map((seed) => fixed.digests[FIXED_RUNS.indexOf(String(seed))]));
});

test("shrinking keeps only the steps that a failure needs", async () => {
  const trace = parseTrace("7 a:1 b:2 c:3 d:4 e:5 f:6 g:7");

  const shortest = await shrink(trace, (one) => Promise.resolve(/b:2.*f:6/.test(formatTrace(one))));

  expect(formatTrace(shortest)).toBe("7 b:2 f:6");
});
