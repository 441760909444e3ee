// Tests that the tiers cover every test and source folder, and that their stored times fit the gate's budget.
import { readdirSync } from "node:fs";
import path from "node:path";
import { expect, test } from "vitest";
import { timesOf, totalSecondsOf } from "../../support/schedule/file-times.js";
import { divideIntoShards } from "../../support/schedule/shards.js";
import {
  affectedBy,
  filesOfTier,
  GATE,
  LONG_GROUPS,
  matches,
  ROOT,
  TEST_FILES,
} from "../../support/schedule/tiers.js";

const STATIC_CHECKS_CPU_SECONDS = 150;
const groups = Object.values(LONG_GROUPS);
const testPaths = [...GATE, ...groups.flatMap(({ tests }) => tests)];
const sourcePaths = groups.flatMap(({ sources }) => sources);
const sum = (numbers: number[]): number => numbers.reduce((total, one) => total + one, 0);

test("the gate needs at most 2,100 CPU-seconds", () => {
  const seconds = filesOfTier("gate").map((file) => timesOf(path.join(ROOT, file))[0]);
  expect(STATIC_CHECKS_CPU_SECONDS + sum(seconds)).toBeLessThanOrEqual(2_100);
});

test("shards contain every file once, in any order of discovery, and have similar times", () => {
  const files = TEST_FILES.map((file) => path.join(ROOT, file));
  const shards = divideIntoShards(files, 4);
  const seconds = shards.map((shard) => sum(shard.map(totalSecondsOf)));

  expect(shards.flat().sort()).toEqual(files.toSorted());
  expect(divideIntoShards(files.toReversed(), 4)).toEqual(shards);
  expect(Math.max(...seconds) / Math.min(...seconds)).toBeLessThan(1.05);
});

test("every test file is in the gate or a long group", () => {
  expect(TEST_FILES.filter((file) => !matches(file, testPaths))).toEqual([]);
});

test("every module of src belongs to a long group", () => {
  const modules = readdirSync(path.join(ROOT, "src")).filter((name) => name !== "gen");
  expect(modules.filter((name) => !sourcePaths.includes(`src/${name}/`))).toEqual([]);
});

test("every listed path exists", () => {
  const exists = (prefix: string) =>
    readdirSync(path.join(ROOT, path.dirname(prefix))).some((name) =>
      name.startsWith(path.basename(prefix)),
    );
  expect([...testPaths, ...sourcePaths].filter((prefix) => !exists(prefix))).toEqual([]);
});

test.each([
  ["src/dashboard/main.tsx", ["browser"]],
  ["test/e2e/compatibility/handlers.py", ["compatibility"]],
  ["test/e2e/fuzz/fuzz.test.ts", ["fuzz"]],
  ["test/support/throttle.ts", ["deploy", "process"]],
  ["test/e2e/mesh/jobs-mesh.test.ts", []],
  ["test/e2e/mesh/tls-mesh.test.ts", ["mesh"]],
])("a change to %s runs long tests in %j", (file, folders) => {
  expect(new Set(affectedBy([file]).map((one) => one.split("/")[2]))).toEqual(new Set(folders));
});
