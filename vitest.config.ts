// Vitest configuration. test/support/runner/test.mjs selects the directories of `npm test`. The other test commands
// include test/e2e, and test/support/schedule/tiers.ts selects their files.
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { configDefaults, defineConfig } from "vitest/config";
import { MAX_WORKERS } from "./test/support/free-ports.js";
import { LongestFirst, scheduledPool } from "./test/support/schedule/scheduler.js";
import { filesOfTier, TEST_FILES } from "./test/support/schedule/tiers.js";

const includesEndToEnd = process.env["TASKMESH_ALL_TESTS"] === "true";
const tier = process.env["TASKMESH_TEST_TIER"];
const selected = new Set(filesOfTier(tier));

// Only npm needs these certificates, and loading them triples the time that Node.js takes to start.
const { NODE_EXTRA_CA_CERTS } = process.env;
if (NODE_EXTRA_CA_CERTS !== undefined) process.env["REGISTRY_CA_CERTS"] = NODE_EXTRA_CA_CERTS;
delete process.env["NODE_EXTRA_CA_CERTS"];

// The tests start thousands of processes, and compiling their modules is a fifth of each start.
process.env["NODE_COMPILE_CACHE"] ??= join(tmpdir(), "taskmesh-test-compile-cache");

/**
 * A fake clock also captures the timers of whatever an earlier file in the same worker left running, such as
 * a client that is reconnecting.
 */
function filesWithFakeClock(): string[] {
  return TEST_FILES.filter((file) =>
    /useFakeTimers|setSystemTime/.test(readFileSync(join(import.meta.dirname, file), "utf8")),
  );
}

/**
 * Most files share a worker and its modules, because loading the modules takes longer than running the tests.
 * These get a worker of their own: they replace the clock or a module, or observe the first use of a module.
 */
const ISOLATED = [
  "test/**/presence/*.test.ts",
  "test/e2e/mesh/old-steps.test.ts",
  "test/simulation/handlers/wrong-results.test.ts",
  "test/*/queue/leader/**/*.test.ts",
  "test/unit/security/access/early-exit.test.ts",
  ...filesWithFakeClock(),
];

/**
 * These run last, one at a time. Their machines leave a third of the CPU time idle, so a run of every test fills it with
 * the listed files, which have no mesh and no timing.
 */
const ALONE: Record<string, string[]> = {
  // It limits its mesh to a share of the CPU time, which other files would reduce further.
  "test/e2e/process/overload.test.ts": [],
  // Its held calls must outlast twenty rounds of others.
  "test/e2e/sdk/client/redis-budget.test.ts": [],
  // Three whole machines need both cores at times, and would starve the mesh of another file.
  "test/e2e/deploy/servers/growth.test.ts": [],
  "test/e2e/compatibility/application-upgrade.test.ts": [],
  "test/e2e/compatibility/stored-init.test.ts": [],
  "test/e2e/deploy/servers/servers.test.ts": ["test/simulation/**/*.test.ts"],
  "test/e2e/deploy/production/machines.test.ts": ["test/e2e/lab/check.test.ts"],
  "test/e2e/deploy/production/pods.test.ts": [
    "test/e2e/deploy/manifests.test.ts",
    "test/e2e/docs/site.test.ts",
    "test/unit/**/*.test.ts",
  ],
};
const lastGroups = Object.entries(ALONE).map(([file, fillers]) =>
  includesEndToEnd && tier === undefined ? [file, ...fillers] : [file],
);

export default defineConfig({
  test: {
    sequence: { sequencer: LongestFirst },
    pool: scheduledPool,
    exclude: [
      ...configDefaults.exclude,
      ...(includesEndToEnd ? [] : ["test/e2e/**"]),
      ...TEST_FILES.filter((file) => !selected.has(file)),
    ],
    fsModuleCache: true,
    setupFiles: ["test/support/setup.ts"],
    provide: { runId: randomUUID() },
    // The pool decides how many of them run a file. Each loads the modules again, which a short run does not repay.
    maxWorkers: includesEndToEnd ? MAX_WORKERS : 3,
    // Only a guard against hangs: CPU-bound property tests share two cores with meshes.
    testTimeout: 300_000,
    hookTimeout: 300_000,
    // The default is one second. This matches the `vi.waitFor` timeout in test/support/setup.ts.
    expect: { poll: { timeout: 20_000, interval: 100 } },
    projects: [
      {
        extends: true,
        test: {
          name: "together",
          include: ["test/**/*.test.ts"],
          exclude: [...ISOLATED, ...lastGroups.flat()],
          isolate: false,
        },
      },
      { extends: true, test: { name: "apart", include: ISOLATED } },
      ...lastGroups.map((include, index) => ({
        extends: true as const,
        test: {
          name: `alone ${index + 1}`,
          include,
          exclude: ISOLATED,
          isolate: false,
          sequence: { groupOrder: index + 1 },
        },
      })),
    ],
  },
});
