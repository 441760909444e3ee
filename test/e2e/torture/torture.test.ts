// A short torture run with a new seed each time. It omits the Redis group faults of `npm run torture`, because
// a failover takes longer than this test.
import { expect, test } from "vitest";
import { FAULTS } from "./faults.js";
import { isGroupFault } from "./redis-faults.js";
import { torture } from "./torture.js";

const SECONDS = 8;
const RATE = 40;
const faults = FAULTS.filter((fault) => !isGroupFault(fault));

test.for([undefined, "tcp"] as const)(
  "every acknowledged task finishes once and has one owner at a time (proxy: %s)",
  { timeout: 240_000 },
  async (proxy) => {
    const seed = Date.now() % 2 ** 32;
    const logged: string[] = [];

    const report = await torture({
      seed,
      durationMs: SECONDS * 1_000,
      nodes: 3,
      perSecond: RATE,
      proxy,
      faults,
      log: (line) => logged.push(line),
    });

    const timelines = report.violations.slice(0, 3).map(({ id }) => report.timeline(id).join("\n"));
    const minutes = SECONDS / 60;
    const replayCommand =
      `npm run torture -- --seed ${seed} --minutes ${minutes.toFixed(2)} --rate ${RATE} ` +
      `--faults ${faults.join()}${proxy === undefined ? "" : ` --proxy ${proxy}`}`;
    expect(report.violations, [replayCommand, ...logged, ...timelines].join("\n")).toEqual([]);
    expect(report.acknowledged).toBeGreaterThan(0);
    expect(report.byWorkers).toBeGreaterThan(0);
  },
);
