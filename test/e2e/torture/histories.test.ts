// Checks client histories while external workers are killed, frozen and disconnected, and leaders are killed.
// Each run uses a new seed. `npm run torture -- --histories` runs the long version.
import { expect, test } from "vitest";
import { WORKER_FAULTS } from "./faults.js";
import { runHistoryCheck } from "./histories.js";

const SECONDS = 8;

test("client histories are linearizable under faults of external workers", async () => {
  const seed = Date.now() % 2 ** 32;
  const faults = [...WORKER_FAULTS, "kill-leader"] as const;
  const durationMs = SECONDS * 1_000;

  const report = await runHistoryCheck({
    ...{ seed, durationMs, nodes: 3, clients: 8, faults },
    log: () => undefined,
  });

  const replayFlags = `--histories --seed ${seed} --minutes ${(SECONDS / 60).toFixed(2)} --faults ${faults.join()}`;
  expect(report.violations, `npm run torture -- ${replayFlags}`).toEqual([]);
  expect(report.tasks).toBeGreaterThan(0);
}, 240_000);
