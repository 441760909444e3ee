// Tests that the tiers cover every test and source folder, and that their stored times fit the budgets.
import { readdirSync } from "node:fs";
import path from "node:path";
import { expect, test } from "vitest";
import { timesOf } from "../../support/schedule/file-times.js";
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

test.each([
  ["the gate", 3_300, "gate"],
  // Two cores provide 10,800 in the 90 minutes after which CI stops the run. The rest is for setup and idle time.
  ["a release's run", 9_500, undefined],
])("%s needs at most %i CPU-seconds", (_, budget, tier) => {
  const seconds = filesOfTier(tier).map((file) => timesOf(path.join(ROOT, file))[0]);
  expect(seconds.reduce((sum, one) => sum + one, STATIC_CHECKS_CPU_SECONDS)).toBeLessThanOrEqual(
    budget,
  );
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
  ["test/e2e/mesh/tls-mesh.test.ts", []],
])("a change to %s runs long tests in %j", (file, folders) => {
  expect(new Set(affectedBy([file]).map((one) => one.split("/")[2]))).toEqual(new Set(folders));
});
