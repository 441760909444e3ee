// A worker reports that an attempt has stopped only after the abort has reached the handler's thread.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { STALLED } from "../../../../src/contract/worker-protocol.js";
import { REVOCATION_WAIT_MS } from "../../../../src/worker/agent/worker-agent.js";
import { ABORT_DELIVERY_MS } from "../../../../src/worker/attempts/executor/aborts-in-flight.js";
import { PlaceEvents } from "../../../../src/worker/attempts/executor/handler-place.js";
import { builtins } from "../../../../src/worker/attempts/builtins.js";
import { HostedAttempts } from "../../../../src/worker/protocol/hosted-attempts.js";
import { turns } from "../../../support/queue-fixtures.js";
import { assign, submit, workerHarness } from "../../../support/worker-harness.js";
import { hostHarness } from "../../../support/worker/host-harness.js";

/** A host that responds only when the test makes it. */
class ManualHost extends HostedAttempts {
  readonly hasFreeSlot = true;
  readonly rejection = undefined;
  close = () => Promise.resolve();
}

/** Replaces the timeouts for abort delivery with ones that only the test can trigger. */
function manualDeliveryTimeout() {
  const timeouts: { fire: () => void; ms: number }[] = [];
  const { setTimeout } = builtins;
  const spy = vi.spyOn(builtins, "setTimeout").mockImplementation(((
    fire: () => void,
    ms: number,
  ) => {
    if (ms !== ABORT_DELIVERY_MS && ms !== REVOCATION_WAIT_MS) return setTimeout(fire, ms);
    timeouts.push({ fire, ms });
    return undefined;
  }) as typeof setTimeout);
  onTestFinished(() => spy.mockRestore());
  return (dueMs: number) => timeouts.filter(({ ms }) => ms === dueMs).forEach(({ fire }) => fire());
}

async function startTasksInHost(...taskIds: string[]) {
  const timeOut = manualDeliveryTimeout();
  const host = new ManualHost(() => undefined, new PlaceEvents());
  const { agent, channel, grant, apply } = workerHarness({ host });
  onTestFinished(() => void agent.stop(0));
  agent.attached(channel);
  grant();
  apply(submit(...taskIds), ...taskIds.map((id) => assign(id)));
  await turns();
  const deliver = async (number: number) => {
    host.handle({ kind: "aborted", number });
    await turns();
  };
  return { agent, channel, host, deliver, timeOut };
}

describe("a worker whose handlers run in a host", () => {
  test("confirms a revocation only after every abort is delivered", async () => {
    const { agent, deliver } = await startTasksInHost("a", "b");
    const confirm = vi.fn<(response: unknown) => void>();

    void agent.revoked(1).then(confirm);
    await deliver(1);
    expect(confirm).not.toHaveBeenCalled();

    await deliver(2);
    expect(confirm.mock.calls).toMatchObject([[{ isConfirmed: true, reports: [{}, {}] }]]);
  });

  test("responds to a revocation with only its results while a handler is blocked", async () => {
    const { agent, host, timeOut } = await startTasksInHost("blocked", "done");
    host.handle({ kind: "report", number: 2, result: { kind: "result", json: "1" } });
    await turns();

    const response = agent.revoked(1);
    timeOut(REVOCATION_WAIT_MS);

    expect(await response).toMatchObject({ isConfirmed: false, reports: [{ taskId: "done" }] });
  });

  test("hands tasks back only after their aborts are delivered, and in order", async () => {
    const { agent, channel, deliver } = await startTasksInHost("a", "b", "waiting");

    agent.stalled();
    await deliver(2);
    agent.attached(channel);
    expect(channel.summaries).toEqual([]);

    await deliver(1);
    expect(channel.summaries).toEqual(
      ["a", "b", "waiting"].map((id) => `${id} handedBack ${STALLED}`),
    );
  });

  test("hands a task back during a drain only after its abort is delivered", async () => {
    const { agent, channel, deliver } = await startTasksInHost("a");

    await agent.drain(0);
    await turns();
    expect(channel.summaries).toEqual([]);

    await deliver(1);
    expect(channel.sent).toMatchObject([{ taskId: "a", outcome: { $case: "handedBack" } }]);
  });

  test("does not delay the result of another task", async () => {
    const { agent, channel, host } = await startTasksInHost("a", "b");

    agent.executor.abort("a", 1, "cancelled");
    host.handle({ kind: "report", number: 2, result: { kind: "result", json: "1" } });
    await turns();

    expect(channel.summaries).toEqual(["b result"]);
  });

  test("hands a task back after a timeout if its handler blocks the host", async () => {
    const { agent, channel, timeOut } = await startTasksInHost("a");
    agent.stalled();
    await turns();

    timeOut(ABORT_DELIVERY_MS);
    await turns();

    expect(channel.summaries).toEqual([`a handedBack ${STALLED}`]);
  });
});

const HANDLERS = `
import { existsSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
async function hang({ data: releaseFile }, { progress }) {
  progress(1);
  while (!existsSync(releaseFile)) await setTimeout(10);
}
export default { hang, apart: { thread: true, handler: hang } };`;

test.each([
  ["a host thread", "thread", "hang"],
  ["a host process", "process", "hang"],
  ["a pool thread", "thread", "apart"],
] as const)("%s acknowledges an abort that its handler ignores", async (_, isolation, type) => {
  manualDeliveryTimeout();
  const harness = await hostHarness(HANDLERS, { isolation });
  const { executor } = harness;
  const releaseFile = join(harness.folder, "release");
  const assignment = harness.start(type, { dataJson: JSON.stringify(releaseFile) });
  await harness.waitUntilRunning();

  executor.abort(assignment.taskId, assignment.fence, "cancelled");
  expect(executor.aborts.has(assignment)).toBe(true);
  expect(await executor.aborts.deliveredWithin(60_000)).toBe(true);

  expect(executor.possiblyRunning()).toEqual([assignment]);
  writeFileSync(releaseFile, "");
});
