// Tests that a blocked handler host hands back the tasks that it has not started.
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Worker } from "node:worker_threads";
import { transformWithOxc } from "vite";
import { expect, onTestFinished, test } from "vitest";
import { SharedCell } from "../../../../src/worker/protocol/shared-cell.js";
import { BLOCKED_LOOP_REASON } from "../../../../src/worker/protocol/watched-attempts.js";
import { waitFor } from "../../../support/wait-for.js";
import { failureIn, type HostHarness, hostHarness } from "../../../support/worker/host-harness.js";

const MODULE = `
import { existsSync } from "node:fs";
const nap = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
let calls = 0;
export default {
  blocks: ({ data }) => { while (existsSync(data)) nap(); },
  polls: ({ data }, ctx) => { while (existsSync(data) && !ctx.signal.aborted) nap(); },
  count: () => (calls += 1),
  hangs: (task, ctx) => new Promise((resolve) => ctx.signal.addEventListener("abort", resolve)),
};
`;
const HANDED_BACK = { $case: "handedBack", value: BLOCKED_LOOP_REASON };

/** Blocks the host until the returned function is called. */
function block(harness: HostHarness, type: string): () => void {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-block-"));
  const unblock = (): void => rmSync(folder, { recursive: true, force: true });
  onTestFinished(unblock);
  harness.start(type, { dataJson: JSON.stringify(folder) });
  return unblock;
}

test.each(["blocks", "polls"])(
  "a task queued behind a handler that %s is handed back and never starts",
  async (type) => {
    const harness = await hostHarness(MODULE);
    const unblock = block(harness, type);

    expect(await harness.outcome("count", { taskId: "behind", timeoutMs: 50 })).toEqual(
      HANDED_BACK,
    );
    expect(await harness.outcome("count", { taskId: "later" })).toEqual(HANDED_BACK);
    expect(harness.host.status().problem).toContain(`while running ${type} (task ${type})`);

    unblock();
    await waitFor("the host recovers", () => !harness.host.status().isUnavailable);
    expect(await harness.outcome("count")).toEqual({ $case: "result", value: "1" });
  },
  60_000,
);

test("in a host process, the timeout of a waiting task counts from its start", async () => {
  const harness = await hostHarness(MODULE, { isolation: "process" });
  const unblock = block(harness, "blocks");
  harness.start("hangs", { timeoutMs: 50 });

  await waitFor("the host is stuck", () => harness.host.status().isUnavailable);
  expect(harness.reports).toEqual([]);
  expect(await harness.outcome("count")).toEqual(HANDED_BACK);

  unblock();
  expect(failureIn(await harness.waitForOutcome("hangs")).timedOut).toBe(true);
});

test("racing threads either claim or recall each attempt, never both", async () => {
  const attempts = 500_000;
  const cell = new SharedCell();
  const assigned = new Int32Array(new SharedArrayBuffer(4));
  const decisions = new Int8Array(new SharedArrayBuffer(attempts + 1));
  const source = new URL("../../../../src/worker/protocol/shared-cell.ts", import.meta.url);
  const { code } = await transformWithOxc(readFileSync(source, "utf8"), "shared-cell.ts");
  const module = `data:text/javascript,${encodeURIComponent(code)}`;
  const claimer = new Worker(
    `const { parentPort, workerData: { module, buffer, assigned, decisions } } = require("node:worker_threads");
    import(module).then(({ SharedCell }) => {
      const cell = new SharedCell(buffer);
      parentPort.postMessage("ready");
      for (let number = 0; number < ${attempts}; ) {
        number = Atomics.load(assigned, 0);
        if (cell.claim(number)) Atomics.add(decisions, number, 1);
      }
    });`,
    { eval: true, workerData: { module, buffer: cell.buffer, assigned, decisions } },
  );
  await once(claimer, "message");

  for (let number = 1; number <= attempts; number += 1) {
    Atomics.store(assigned, 0, number);
    if (cell.recall(number) < number) Atomics.add(decisions, number, 1);
  }
  await once(claimer, "exit");

  expect(new Set(decisions.subarray(1))).toEqual(new Set([1]));
});
