// Tests that the leader acknowledges a step only if it knows that the step took effect.
import { describe, expect, test } from "vitest";
import { StepKind, type StepWrite } from "../../../../src/gen/mesh/v1/steps.js";
import { factOf } from "../../../../src/contract/workflow/journal.js";
import { CallKind, FactType } from "../../../../src/gen/mesh/v1/workflow.js";
import { Reserve } from "../../../../src/queue/leader/requests/reserve.js";
import { FlowController } from "../../../../src/queue/leader/requests/flow-controller.js";
import {
  StepRecorder,
  type StepRecorderParts,
} from "../../../../src/queue/leader/requests/step-recorder.js";
import { Verdicts } from "../../../../src/queue/leader/redis-pipeline/verdicts.js";
import type { StepVerdict } from "../../../../src/queue/redis/apply/apply-outcome.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import { runningTask } from "../../../support/queue-fixtures.js";
import { emptyOutcome } from "../../../support/queue/redis/applied-log.js";

const STEP: StepWrite = {
  ...{ taskId: "a", fence: 1, kind: StepKind.FACT, name: "", value: "1" },
  fact: factOf({ type: FactType.COMPLETED, sequence: 1, kind: CallKind.STEP, name: "x" }),
};
const REQUEST = { steps: [STEP], queues: [] };
const EVENT = { id: "a", name: "ok", value: "" };

function recorderWith(
  verdict: StepVerdict | undefined,
  parts: Partial<StepRecorderParts> = {},
): StepRecorder {
  const table = new AssignmentTable();
  table.restore([runningTask("a", 1)]);
  const verdicts = new Verdicts(() => Promise.resolve(true));
  const recorder: StepRecorder = new StepRecorder({
    verdicts,
    table,
    startIndex: 1,
    flowControl: new FlowController({ monotonicMs: () => 0, redisLagMs: () => 0 }),
    committedLog: { appliedIndex: () => 1 },
    admission: { admitWrite: () => undefined },
    progress: { state: { kind: "in-sync" }, reached: () => Promise.resolve(true) },
    proposer: {
      recordSteps: (steps) => {
        recorder.trackEntry({ index: 2, tasks: [], steps, commands: [] });
        const outcome = { ...emptyOutcome(2), stepVerdicts: [verdict] };
        if (verdict !== undefined) queueMicrotask(() => verdicts.record(outcome));
        return Promise.resolve(2);
      },
    },
    ...parts,
  });
  return recorder;
}

test.each([
  ["too-late", "already_ended"],
  ["over-limit", "too_many_items"],
] as const)("a committed step that is %s is rejected", async (verdict, code) => {
  expect(await recorderWith(verdict).record(REQUEST)).toMatchObject([{ code }]);
});

test("a lost reply from Redis is not an acknowledgement", async () => {
  await expect(recorderWith(undefined).record(REQUEST)).rejects.toMatchObject({
    code: "outcome_unknown",
  });
});

describe("a step is acknowledged without Redis", () => {
  const seenFromStart = { startIndex: 0 };
  const outcomeUnknown = { code: "outcome_unknown" };

  test("if this leader has seen every step of the task", async () => {
    expect(await recorderWith(undefined, seenFromStart).record(REQUEST)).toEqual([undefined]);
  });

  test("unless an earlier attempt may have stored steps", async () => {
    const table = new AssignmentTable();
    table.restore([runningTask("a", 1, { resumed: true })]);
    const recorder = recorderWith(undefined, { ...seenFromStart, table });
    await expect(recorder.record(REQUEST)).rejects.toMatchObject(outcomeUnknown);
  });

  test("unless the attempt ended before the commit", async () => {
    const table = new AssignmentTable();
    table.restore([runningTask("a", 1)]);
    const proposer = {
      recordSteps: () => {
        table.restore([]);
        return Promise.resolve(2);
      },
    };
    const recorder = recorderWith(undefined, { ...seenFromStart, table, proposer });
    await expect(recorder.record(REQUEST)).rejects.toMatchObject(outcomeUnknown);
  });

  test("unless the task may exceed its limit once the values are encrypted", async () => {
    const recorder = recorderWith(undefined, seenFromStart);
    const value = JSON.stringify("x".repeat(8_000_000));
    const large = () => ({ steps: [{ ...STEP, value }], queues: [] });
    for (let count = 0; count < 4; count += 1) await recorder.record(large());
    await expect(recorder.record(large())).rejects.toMatchObject(outcomeUnknown);
  });
});

test("a full Redis accepts steps but not events", async () => {
  const latest = { usedBytes: 1, maxBytes: 1 };
  const memory = { latest, usedBytes: 1, usedShare: 1, fullReason: "Redis is full" };
  const reserve = new Reserve({ memory, table: new AssignmentTable(), monotonicMs: () => 0 });
  const recorder = recorderWith("stored", { reserve });
  expect(await recorder.record(REQUEST)).toEqual([undefined]);
  await expect(recorder.sendEvent(EVENT)).rejects.toMatchObject({ code: "overloaded" });
});

test("the writes in flight are limited in size", async () => {
  const recorder = recorderWith("stored");
  const large = { ...EVENT, value: JSON.stringify("x".repeat(1_048_574)) };
  const results = await Promise.allSettled(
    Array.from({ length: 67 }, () => recorder.sendEvent(large)),
  );
  expect(results.slice(64, 66)).toMatchObject([
    { status: "fulfilled" },
    { reason: { code: "overloaded" } },
  ]);
  expect(await recorder.sendEvent(large)).toEqual({ created: true });
});

test.each([
  ["ok", "", "invalid_field", "eventId"],
  ["😀".repeat(126), "1", "invalid_field", "at most 250"],
])("an event ID that cannot be honored is rejected (%#)", async (name, eventId, code, text) => {
  const sent = recorderWith("stored").sendEvent({
    ...EVENT,
    name,
    eventId,
  });
  await expect(sent).rejects.toMatchObject({ code });
  await expect(sent).rejects.toThrow(text);
});

test("an event cannot have the name of an internal record", async () => {
  const sent = recorderWith("stored").sendEvent({ ...EVENT, name: "taskmesh:late:1:charge" });
  await expect(sent).rejects.toThrow('name must not start with "taskmesh:"');
});
