import { spawnSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { compile } from "./compile.mjs";
import { FAULT_NAMES } from "./faults.js";
import { POINTS } from "./mesh.js";
import { MUTATIONS } from "./mutations.mjs";
import { ACTIONS, formatTrace, generateTrace, parseTrace, shrink } from "./trace.js";

/** If a change of the workload or the leader leaves a feature uncovered, add a seed that has it. */
const SEEDS = [241, 1313, ...Array.from({ length: 36 }, (_, offset) => 13 + offset)];
/** Only logs of mesh version 3 have it. No current leader proposes it. */
const LEGACY_COMMAND = "Command keep";

/** Shrunk traces of past bugs. */
const REGRESSIONS = [
  // A resent task was running when its lookup began, and had finished when it ended.
  "6898 drainWorker:291100 submit:177401 changeLeader:478203 edit:431704 submit:461305 writeVariables:157606 retry:901907 syncSchedules:886508 submitTimed:864909 wipe:846410 changeSchedule:59211 bulk:852212 putSchedule:70913 retry:808714 transact:619415 submitTimed:779816 sendEvent:706917 loseReply:20918 retry:412619 snapshot:4220 debounce:397721 loseRead:317922 submit:80223 submitDependent:381524 partition:782325 submit:252526 debounce:212028 resendLate:667129 sendEvent:722432 submitTimed:158433 changeSchedule:466635 retry:505838 submitMixed:221239 debounce:784740 faultSeries:654841 submit:575342 submit:612743 submit:191644 loseReply:773847 transfer:315149 changeSchedule:303750 edit:442653 wipe:729355 changeLeader:85956 loseReply:321858 submit:802659 changeSchedule:549560 edit:583261 debounce:910962 submit:684863 sendEvent:171864 resendLate:960765 submit:392767 sendEvent:296070 debounce:359771 retry:584972 debounce:261275 limit:598876 faultSeries:385677 loseRead:94778 debounce:167679",
  // A resend ran its task again, because the leader had restarted and Redis was unavailable.
  "162 submitUnique:751413 resendLate:344814 faultSeries:95115 sendEvent:730716 snapshot:350245 loseReply:882456",
  // A task started although the entry that retried it also cancelled it in a transaction.
  "275 resendLate:738102 edit:457703 sendEvent:622004 raceOperations:612405",
  // An idle mesh never updated the dependents of a task that finished just before a fault.
  "7 submitDependent:971512 cancel:22533 changeLeader:436396",
  "58 submitMixed:746178 faultSeries:104993",
  // Redis applied the resend of an edit that the leader had rejected.
  "3330 changeLeader:316200 changeLeader:253502 changeLeader:963304 transfer:434706 bulk:934207 changeLeader:273609 submitKeyed:160711 retryFamily:256612 writeVariables:338013 syncSchedules:425115 submitKeyed:430325 submitKeyed:551126 submitMixed:744627 bulk:707328 faultSeries:676229 edit:311935 resendLate:190737 submitKeyed:982638 edit:272241 snapshot:340143 pause:57144 retry:364850",
  // An atomic batch treated an idempotency key as unused while Redis was unavailable, or another call took the key.
  "3438 submitUnique:956527 pause:43454 submitUnique:678862 submit:38970 faultSeries:993477",
  "1 raceForIdempotencyKey:1",
  // A transaction reported that it had ended an attempt, which was cancelled while its assignment was in flight.
  "940431188 putSchedule:504400 cancel:747801 retry:604202 edit:280803 raceTransactions:114605 cancel:927506 crashWorker:25107 delete:624609",
];

let folder: string;
let fixed: ReturnType<typeof run>;

function run(...flags: string[]): { failures: string[]; digests: string[]; covered: string[] } {
  const args = [join(folder, "main.mjs"), "--json", "--no-shrink", ...flags];
  const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
  expect(stderr).toBe("");
  const lines = stdout.trim().split("\n");
  const report = JSON.parse(lines.at(-1) ?? "") as { digests: string[]; covered: string[] };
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
  fixed = run(...SEEDS.flatMap((seed) => ["--replay", String(seed)]));
}, 600_000);
afterAll(() => rmSync(folder, { recursive: true }));

test("the fixed seeds break no guarantee", () => {
  expect(fixed.failures).toEqual([]);
  expect(new Set(fixed.digests).size).toBe(SEEDS.length);
});

test("the fixed seeds cover every command, transaction change, action and fault", () => {
  const features = [
    ...kindsOf("command", "Command"),
    ...["Change", "Condition", "Placement"].flatMap((message) => kindsOf("transaction", message)),
    ...Object.keys(ACTIONS).map((name) => `action ${name}`),
    ...FAULT_NAMES.map((name) => `fault ${name}`),
    ...POINTS.map((name) => `point ${name}`),
    "prefetch",
    "predicted number",
    "scheduler iteration",
  ];

  expect(features.filter((feature) => !fixed.covered.includes(feature))).toEqual([LEGACY_COMMAND]);
});

test("a seed reproduces its run in another process and Redis, whatever ran before it", () => {
  const seeds = SEEDS.slice(0, 4).reverse();

  const { digests } = run(
    ...seeds.flatMap((seed) => ["--replay", formatTrace(generateTrace(seed))]),
  );

  expect(digests).toEqual(seeds.map((seed) => fixed.digests[SEEDS.indexOf(seed)]));
});

test("the traces of past bugs break no guarantee", () => {
  expect(run(...REGRESSIONS.flatMap((trace) => ["--replay", trace])).failures).toEqual([]);
});

test("each planted bug still matches its source exactly once", () => {
  for (const [name, [file, correct]] of Object.entries(MUTATIONS)) {
    const source = readFileSync(new URL(`../../../src/queue/${file}`, import.meta.url), "utf8");
    expect(source.split(correct).length - 1, name).toBe(1);
  }
});

test("shrinking keeps only the steps that a failure needs", async () => {
  const trace = parseTrace("7 a:1 b:2 c:3 d:4 e:5 f:6 g:7");

  const shortest = await shrink(trace, (one) => Promise.resolve(/b:2.*f:6/.test(formatTrace(one))));

  expect(formatTrace(shortest)).toBe("7 b:2 f:6");
});
