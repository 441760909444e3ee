// When the executor starts the tasks of a batch.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { TaskAssignment } from "../../../../src/worker/attempts/executor/attempt.js";
import { PlaceEvents } from "../../../../src/worker/attempts/executor/handler-place.js";
import { assignmentOf, harnessWith } from "../../../support/worker/support.js";

const WAIT_MS = 5_000;

beforeEach(() => void vi.useFakeTimers());
afterEach(() => vi.useRealTimers());

function createExecutor() {
  const started: TaskAssignment[] = [];
  const { executor } = harnessWith(
    {},
    {
      hostEnforcesSlots: true,
      batchTypes: [{ type: "embed", size: 3, waitMs: WAIT_MS }],
      handlers: { get: () => ({ place: "host" }) },
      places: {
        host: {
          ...{ events: new PlaceEvents(), hasFreeSlot: true, rejection: undefined },
          drain: () => undefined,
          close: () => Promise.resolve(),
          run: ({ assignment }) => new Promise(() => started.push(assignment)),
        },
      },
    },
  );
  const assign = (taskId: string, fields: Partial<TaskAssignment> = {}): void =>
    executor.run(assignmentOf("embed", { taskId, batch: { id: 1, size: 3 }, ...fields }));
  const startedAfter = (ms: number): string[] => {
    vi.advanceTimersByTime(ms);
    return started.map(({ taskId }) => taskId);
  };
  return { executor, started, assign, startedAfter };
}

test("other tasks overtake a batch that fills, which starts with its shortest timeout", () => {
  const { started, assign, startedAfter } = createExecutor();
  assign("a", { timeoutMs: 0 });
  assign("single", { batch: undefined });
  assign("b", { timeoutMs: 900 });
  expect(startedAfter(1)).toEqual(["single"]);

  assign("c", { timeoutMs: 700 });

  expect(startedAfter(1)).toEqual(["single", "a", "b", "c"]);
  expect(started.map(({ timeoutMs }) => timeoutMs)).toEqual([0, 700, 700, 700]);
});

test("a task that arrives after its batch has started runs in another", () => {
  const { started, assign, startedAfter } = createExecutor();
  assign("a");
  expect(startedAfter(WAIT_MS)).toEqual([]);
  expect(startedAfter(100)).toEqual(["a"]);

  assign("late");

  expect(startedAfter(WAIT_MS + 100)).toEqual(["a", "late"]);
  expect(new Set(started.map(({ batch }) => batch?.id)).size).toBe(2);
});

test("the tasks of a batch that fills do not start after the lease was lost", () => {
  const { executor, assign, startedAfter } = createExecutor();
  assign("a");
  assign("b");

  expect(executor.abortAll("lease-lost")).toBe(2);

  expect(startedAfter(2 * WAIT_MS)).toEqual([]);
});

test("a full batch waits for a permit", () => {
  const { executor, assign, startedAfter } = createExecutor();
  executor.permit(0);
  for (const taskId of ["a", "b", "c"]) assign(taskId);
  expect(startedAfter(2 * WAIT_MS)).toEqual([]);

  executor.permit(Infinity);

  expect(startedAfter(1)).toEqual(["a", "b", "c"]);
});
