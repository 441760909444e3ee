// Vitest configuration. src/bootstrap/test.mjs selects the directories of `npm test`. Only `npm run test:all`
// includes test/e2e.
import { randomUUID } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { join, sep } from "node:path";
import { configDefaults, defineConfig } from "vitest/config";
import { MAX_WORKERS } from "./test/support/free-ports.js";
import { LongestFirst, scheduledPool } from "./test/support/schedule/scheduler.js";

const includesEndToEnd = process.env["TASKMESH_ALL_TESTS"] === "true";

// Only npm needs these certificates, and loading them triples the time that Node.js takes to start.
const { NODE_EXTRA_CA_CERTS } = process.env;
if (NODE_EXTRA_CA_CERTS !== undefined) process.env["REGISTRY_CA_CERTS"] = NODE_EXTRA_CA_CERTS;
delete process.env["NODE_EXTRA_CA_CERTS"];

/**
 * A fake clock also captures the timers of whatever an earlier file in the same worker left running, such as
 * a client that is reconnecting.
 */
function filesWithFakeClock(): string[] {
  const root = join(import.meta.dirname, "test");
  return readdirSync(root, { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".test.ts"))
    .filter((path) => /useFakeTimers|setSystemTime/.test(readFileSync(join(root, path), "utf8")))
    .map((path) => `test/${path.replaceAll(sep, "/")}`);
}

/**
 * Most files share a worker and its modules, because loading the modules takes longer than running the tests.
 * These get a worker of their own: they replace the clock, or observe the first use of a module.
 */
const ISOLATED = [
  "test/**/presence/*.test.ts",
  "test/simulation/handlers/*.test.ts",
  "test/*/queue/leader/**/*.test.ts",
  "test/unit/security/access/early-exit.test.ts",
  ...filesWithFakeClock(),
];

/** These run last, one at a time. */
const ALONE = [
  // It limits its mesh to a share of the CPU time, which other files would reduce further.
  "test/e2e/process/overload.test.ts",
  // Three whole machines need both cores, and would starve the mesh of another file.
  "test/e2e/deploy/servers/*.test.ts",
];

export default defineConfig({
  test: {
    sequence: { sequencer: LongestFirst },
    pool: scheduledPool,
    exclude: [...configDefaults.exclude, ...(includesEndToEnd ? [] : ["test/e2e/**"])],
    experimental: { fsModuleCache: true },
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
          exclude: [...ISOLATED, ...ALONE],
          isolate: false,
        },
      },
      { extends: true, test: { name: "apart", include: ISOLATED } },
      ...ALONE.map((files, index) => ({
        extends: true as const,
        test: { name: `alone ${index + 1}`, include: [files], sequence: { groupOrder: index + 1 } },
      })),
    ],
  },
});
