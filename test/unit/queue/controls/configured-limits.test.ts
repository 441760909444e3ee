// Tests how configured queue limits interact with limits set at run time.
import { expect, test } from "vitest";
import type { QueueLimits } from "../../../../src/gen/mesh/v1/queue.js";
import { configuredChanges } from "../../../../src/queue/controls/queue-controls.js";
import { NO_LIMITS, QueueTable } from "../../../../src/queue/state/queue-table.js";
import { NOW_MS } from "../../../support/queue-fixtures.js";

const limits = (concurrency: number): QueueLimits => ({ ...NO_LIMITS, concurrency });

/**
 * Applies the configuration as a new leader does. Returns the number of changes and the concurrency of the
 * queue `mail`.
 */
function applyConfig(table: QueueTable, configuration: Readonly<Record<string, QueueLimits>>) {
  const changes = configuredChanges(table, new Map(Object.entries(configuration)));
  for (const change of changes) table.configure(change, NOW_MS);
  return { changes: changes.length, concurrency: table.limitsOf("mail").concurrency };
}

/** Sets limits as PUT /queues/mail does. */
const put = (table: QueueTable, newLimits: QueueLimits) =>
  table.configure(
    { name: "mail", paused: undefined, limits: newLimits, configured: undefined },
    NOW_MS,
  );

test("configured limits apply once, and a run-time change lasts until they change", () => {
  const table = new QueueTable();
  expect(applyConfig(table, { mail: limits(3) })).toEqual({ changes: 1, concurrency: 3 });
  expect(applyConfig(table, { mail: limits(3) })).toEqual({ changes: 0, concurrency: 3 });

  put(table, limits(9));
  expect(applyConfig(table, { mail: limits(3) })).toEqual({ changes: 0, concurrency: 9 });

  expect(applyConfig(table, { mail: limits(4) })).toEqual({ changes: 1, concurrency: 4 });
});

test("a limit removed at run time stays removed after a snapshot restore", () => {
  const table = new QueueTable();
  applyConfig(table, { mail: limits(3) });
  put(table, NO_LIMITS);

  const restored = new QueueTable();
  restored.restore(table.toSnapshot());

  expect(applyConfig(restored, { mail: limits(3) })).toEqual({ changes: 0, concurrency: 0 });
});

test("a queue removed from the configuration loses its limits, unless they were set at run time", () => {
  const table = new QueueTable();
  applyConfig(table, { mail: limits(3) });
  expect(applyConfig(table, {})).toEqual({ changes: 1, concurrency: 0 });
  expect(table.size).toBe(0);

  applyConfig(table, { mail: limits(3) });
  put(table, limits(9));
  expect(applyConfig(table, {})).toEqual({ changes: 1, concurrency: 9 });
  expect(applyConfig(table, {})).toEqual({ changes: 0, concurrency: 9 });
});

const perKey = { concurrency: 2, rate: undefined, ordered: false };

test("a configured workerWaitMs is proposed once", () => {
  const table = new QueueTable();
  const mail = { ...limits(3), workerWaitMs: 1_000 };

  applyConfig(table, { mail });
  expect(table.limitsOf("mail")).toEqual(mail);
  expect(applyConfig(table, { mail }).changes).toBe(0);
});

test.each<Record<string, QueueLimits>>([{ mail: limits(4) }, {}])(
  "the config %j removes only a configured per-key rule",
  (next) => {
    const configured = new QueueTable();
    applyConfig(configured, { mail: { ...limits(3), perKey } });
    applyConfig(configured, next);
    expect(configured.limitsOf("mail").perKey).toBeUndefined();

    const atRunTime = new QueueTable();
    applyConfig(atRunTime, { mail: limits(3) });
    put(atRunTime, { ...limits(3), perKey });
    applyConfig(atRunTime, next);
    expect(atRunTime.limitsOf("mail").perKey).toEqual(perKey);
  },
);
