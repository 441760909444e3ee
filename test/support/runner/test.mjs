// The `npm test` command. It runs any missing setup, the static checks and the tests. All checks run even
// if one fails, and the last line is a summary.
import { globSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { constants, setPriority, tmpdir } from "node:os";
import { join } from "node:path";
import { runTool } from "../../../src/bootstrap/run-tool.mjs";
import { packageRoot, printSetupError, setup } from "../../../src/bootstrap/setup.mjs";

/**
 * @typedef {{ name: string, script: string, args: readonly string[] }} Check
 * @typedef {{ passed: number, failed: number, skipped: number }} Figures
 * @typedef {{ name: string, reason: string }} Verdict
 */

const VITEST = "node_modules/vitest/vitest.mjs";
const STYLUA = "node_modules/@johnnymorganz/stylua-bin/run.js";
const BUF = "node_modules/@bufbuild/buf/bin/buf";

/**
 * Ordered from slowest to fastest, so that a slow check does not run alone at the end.
 * @type {readonly Check[]}
 */
const CHECKS = [
  {
    name: "format",
    script: "node_modules/prettier/bin/prettier.cjs",
    args: ["--check", "--cache", "--log-level=warn", "."],
  },
  { name: "lint", script: "node_modules/oxlint/bin/oxlint", args: ["--deny-warnings"] },
  {
    name: "types",
    script: "node_modules/@typescript/native/bin/tsc",
    args: [
      "-p",
      "tsconfig.check.json",
      "--noEmit",
      "--incremental",
      "--tsBuildInfoFile",
      "dist/check.tsbuildinfo",
    ],
  },
  {
    name: "types of the dashboard",
    script: "node_modules/@typescript/native/bin/tsc",
    args: ["-p", "src/dashboard"],
  },
  {
    name: "types of the trace page",
    script: "node_modules/@typescript/native/bin/tsc",
    args: ["-p", "lab/report/viewer"],
  },
  {
    name: "import directions",
    script: "node_modules/dependency-cruiser/bin/dependency-cruiser.mjs",
    args: ["--config", ".dependency-cruiser.cjs", "--output-type", "err", "src"],
  },
  { name: "unused code", script: "node_modules/knip/bin/knip.js", args: ["--no-progress"] },
  { name: "format of the Lua", script: STYLUA, args: ["--check", "src"] },
  { name: "wire format", script: BUF, args: ["lint"] },
];

/** What plain `npm test` runs. The queue's simulation would take it over five minutes. */
const QUICK_TESTS = [
  ...["test/unit", "test/integration/mesh"],
  ...globSync("test/simulation/*", { cwd: packageRoot, exclude: ["test/simulation/queue"] }),
];

/** The number of cores of the smallest supported machine. */
const CHECK_CONCURRENCY = 2;

/** @type {Figures} */
const totals = { passed: 0, failed: 0, skipped: 0 };
const tempDir = mkdtempSync(join(tmpdir(), "taskmesh-test-"));

try {
  await setup();
  const redisServer = await provideRedis();
  const args = process.argv.slice(2);
  // A shard is a part of a full run, so it too must skip no test without a reason.
  const isFullRun = args.every((arg) => arg.startsWith("--shard="));
  const hasChecks = args.length === 0;
  const checks = hasChecks ? [...CHECKS, ...(await luaChecks()), ...(await releaseChecks())] : [];
  const isQuick = hasChecks && process.env["TASKMESH_ALL_TESTS"] !== "true";
  const tests = runTests(isQuick ? QUICK_TESTS : args, redisServer, isFullRun);
  // The checks have no timeouts, so they can use the CPU time that the tests leave. They inherit this priority.
  setPriority(constants.priority.PRIORITY_LOW);
  const [reports] = await Promise.all([runChecks(checks), tests]);
  for (const report of reports) console.log(report);
  if (isQuick)
    console.log("`npm run test:gate` adds the other tests that CI runs for every change");
} catch (error) {
  totals.failed += 1;
  printSetupError(error);
} finally {
  rmSync(tempDir, { recursive: true, force: true });
}
console.log(
  `${String(totals.passed)} passed, ${String(totals.failed)} failed, ${String(totals.skipped)} skipped`,
);
process.exitCode = totals.failed > 0 ? 1 : 0;

/** Returns the lines to print. @param {readonly Check[]} checks */
async function runChecks(checks) {
  const waiting = [...checks];
  /** @type {string[]} */
  const reports = [];
  const worker = async () => {
    for (let check = waiting.shift(); check !== undefined; check = waiting.shift()) {
      const result = await runTool(process.execPath, [check.script, ...check.args], {
        cwd: packageRoot,
      });
      totals[result.ok ? "passed" : "failed"] += 1;
      reports.push(`${result.ok ? "ok    " : "FAILED"}  ${check.name}`);
      if (!result.ok) reports.push(result.output === "" ? result.exit : result.output);
    }
  };
  await Promise.all(Array.from({ length: CHECK_CONCURRENCY }, worker));
  return reports;
}

/**
 * Runs vitest with its default reporter and one that records the counts.
 * @param {readonly string[]} args
 * @param {string | undefined} redisServer
 * @param {boolean} isFullRun
 */
async function runTests(args, redisServer, isFullRun) {
  const countsFile = join(tempDir, "figures.json");
  const reporters = ["--reporter=default", "--reporter=./test/support/runner/figures-reporter.mjs"];
  const result = await runTool(process.execPath, [VITEST, "run", ...reporters, ...args], {
    cwd: packageRoot,
    show: true,
    env: {
      ...process.env,
      TASKMESH_FIGURES_FILE: countsFile,
      ...(redisServer === undefined ? {} : { TASKMESH_REDIS_SERVER: redisServer }),
    },
  });
  const counts = readCounts(countsFile);
  totals.passed += counts?.passed ?? 0;
  totals.failed += counts?.failed.length ?? 0;
  totals.skipped += counts?.skipped.length ?? 0;
  // A failed run without a failed test counts as one failure.
  if (!result.ok && (counts?.failed.length ?? 0) === 0) totals.failed += 1;
  for (const test of counts?.skipped ?? []) {
    // A command-line filter also skips tests, so only a full run requires a reason.
    if (test.reason !== "") console.log(`skipped  ${test.name}: ${test.reason}`);
    else if (isFullRun) {
      console.log(`FAILED  ${test.name} is skipped and names no missing tool`);
      totals.failed += 1;
    }
  }
  // A truncated log keeps only its end.
  for (const test of counts?.failed ?? []) console.log(`FAILED  ${test.name}: ${test.reason}`);
}

/**
 * @param {string} file
 * @returns {{ passed: number, failed: Verdict[], skipped: Verdict[] } | undefined}
 */
function readCounts(file) {
  try {
    return JSON.parse(readFileSync(file, "utf8"));
  } catch {
    return undefined;
  }
}

// Uses the built CLI to find or install a Redis server.
async function provideRedis() {
  const module = new URL("../../../dist/launcher/redis/redis-server.js", import.meta.url);
  const { ensureRedisServer } = await import(module.href);
  try {
    /** @type {string} */
    const program = await ensureRedisServer((/** @type {string} */ line) =>
      console.error(`taskmesh: ${line}`),
    );
    return program;
  } catch (error) {
    // Tests that need Redis fail or are skipped by name, but the others can still run.
    console.error(`taskmesh: ${error instanceof Error ? error.message : String(error)}`);
    totals.failed += 1;
    return undefined;
  }
}

/** @returns {Promise<Check[]>} */
async function luaChecks() {
  const name = "lint of the Lua";
  if ((await runTool("luacheck", ["--version"], { cwd: packageRoot })).ok) {
    return [{ name, script: "test/support/lua/luacheck.mjs", args: [] }];
  }
  console.log(`skipped  ${name}: needs luacheck (Debian's lua-check)`);
  totals.skipped += 1;
  return [];
}

/**
 * Compares the protobuf definitions with those of the latest release.
 * @returns {Promise<Check[]>}
 */
async function releaseChecks() {
  const releases = readFileSync(join(packageRoot, "test/e2e/compatibility/releases.json"), "utf8");
  /** @type {string} */
  const commit = JSON.parse(releases).at(-1).commit;
  const name = `wire compatible with release ${commit.slice(0, 7)}`;
  const archive = join(tempDir, "release.tar");
  const args = ["archive", "--output", archive, commit, "buf.yaml", "proto"];
  if ((await runTool("git", args, { cwd: packageRoot })).ok) {
    return [{ name, script: BUF, args: ["breaking", "--against", archive] }];
  }
  console.log(`skipped  ${name}: needs the git history (git fetch --unshallow)`);
  totals.skipped += 1;
  return [];
}
