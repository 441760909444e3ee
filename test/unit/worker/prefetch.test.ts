// Tests the worker's side of prefetch, on a fake clock.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { PERMIT_MS, PREFETCH_WAIT_MS, UNSTARTED } from "../../../src/contract/worker-protocol.js";
import { TaskDefinition } from "../../../src/gen/mesh/v1/task.js";
import { HandlerRunner } from "../../../src/sdk/worker/handler-runner.js";
import type { ToApplication } from "../../../src/sdk/worker/messages.js";
import { WatchedAttempts } from "../../../src/worker/protocol/watched-attempts.js";
import { DefinitionQueue } from "../../../src/worker/agent/definition-queue.js";
import { MAX_PREFETCH_LENGTH, StartPermit } from "../../../src/worker/agent/start-permit.js";
import type { TaskHandler } from "../../../src/worker/attempts/handler.js";
import { machineMs } from "../../../src/worker/attempts/builtins.js";
import { SharedCell } from "../../../src/worker/protocol/shared-cell.js";
import { runningTask } from "../../support/queue-fixtures.js";
import {
  assignmentOf,
  type Harness,
  harnessWith,
  registryOfUser,
  turns,
} from "../../support/worker/support.js";

let started: string[];
/** Messages that the handlers' thread has not read; undefined while it is responsive. */
let unread: (() => void)[] | undefined;

beforeEach(() => {
  vi.useFakeTimers({
    toFake: [
      "setTimeout",
      "clearTimeout",
      "setInterval",
      "clearInterval",
      "Date",
      "hrtime",
      "performance",
    ],
  });
  started = [];
  unread = undefined;
});
afterEach(() => {
  vi.useRealTimers();
});

async function advance(ms: number): Promise<void> {
  await turns(10);
  await vi.advanceTimersByTimeAsync(ms);
  await turns(10);
}

const sleep: TaskHandler = ({ id, data }) => {
  started.push(id);
  return new Promise((resolve) => {
    setTimeout(resolve, Number(data));
  });
};

const nodeWorker = (): Harness => harnessWith({ sleep }, { slots: 1 });

function sdkWorker(): Harness {
  const cell = new SharedCell();
  cell.leaseUntilMs = Number.MAX_SAFE_INTEGER;
  const read = (message: ToApplication): void => {
    if (message.kind === "assign" || message.kind === "cancel") runner.handleCommand(message);
    else runner.resume();
  };
  const host = new WatchedAttempts<ToApplication>((batch) => {
    if (unread === undefined) batch.forEach(read);
    else unread.push(() => batch.forEach(read));
  }, cell);
  const runner = new HandlerRunner({
    handlers: new Map([["sleep", sleep]]),
    slots: 1,
    cell,
    send: (batch) => {
      for (const message of batch)
        if (message.kind !== "stop" && message.kind !== "capacity") host.handle(message);
    },
  });
  const handlers = registryOfUser([["sleep", { thread: false }]]);
  return harnessWith({}, { slots: 1, hostEnforcesSlots: true, handlers, places: { host } });
}

const direct = (taskId: string, ms: number, timeoutMs = 0) =>
  assignmentOf("sleep", { taskId, dataJson: String(ms), timeoutMs });
const prefetched = (taskId: string, ms: number, timeoutMs = 0) => ({
  ...direct(taskId, ms, timeoutMs),
  startByMs: machineMs() + PREFETCH_WAIT_MS,
});
const handedBackIds = ({ reports }: Pick<Harness, "reports">): string[] =>
  reports.filter(({ outcome }) => outcome?.value === UNSTARTED).map(({ taskId }) => taskId);

describe.each([
  ["a node", nodeWorker],
  ["the SDK", sdkWorker],
])("a prefetched task in %s", (_, create) => {
  test.each([0, 30])(
    "waits for a slot, and is timed from its start (timeout %i)",
    async (timeoutMs) => {
      const { executor, reports } = create();
      executor.run(direct("a", 80));
      executor.run(prefetched("b", 20, timeoutMs));

      await advance(79);
      expect(started).toEqual(["a"]);
      await advance(1);
      await advance(20);

      expect(reports[1]).toMatchObject({
        startedAtMs: Date.now() - 20,
        finishedAtMs: Date.now(),
        outcome: { $case: "result" },
      });
    },
  );

  test("is handed back at its start deadline, with the tasks that would overtake it", async () => {
    const { executor, reports } = create();
    executor.run(direct("a", PREFETCH_WAIT_MS + 10));
    executor.run(prefetched("b", 1));
    await advance(PREFETCH_WAIT_MS / 2);
    executor.run(prefetched("c", 1));

    await advance(PREFETCH_WAIT_MS / 2);
    expect(handedBackIds({ reports })).toEqual(["b", "c"]);
    await advance(10);
    expect(started).toEqual(["a"]);
  });

  test("does not start after a freeze, even before any timer has fired", async () => {
    const { executor, reports } = create();
    executor.run({ ...direct("a", 1), startByMs: machineMs() });
    executor.run(prefetched("b", 1));
    executor.run(direct("c", 1));

    await advance(1);

    expect(handedBackIds({ reports })).toEqual(["a", "b"]);
    expect(started).toEqual(["c"]);
  });

  test("takes the slot of a task that timed out, unless it was cancelled", async () => {
    const { executor } = create();
    const cancelled = prefetched("b", 1);
    for (const task of [direct("a", 500, 10), cancelled, prefetched("c", 1)]) executor.run(task);
    await advance(5);

    executor.abort("b", cancelled.fence, "cancelled");
    await advance(5);

    expect(started).toEqual(["a", "c"]);
  });
});

test("prefetched tasks are handed back in time while the handlers' thread is blocked", async () => {
  const { executor, reports } = sdkWorker();
  unread = [];
  executor.run(direct("a", 1));
  executor.run(prefetched("b", 1));

  await advance(PREFETCH_WAIT_MS);
  expect(handedBackIds({ reports })).toEqual(["b"]);

  for (const read of unread) read();
  await advance(10);
  expect(started).toEqual(["a"]);
});

describe("a permit", () => {
  let permit: StartPermit;
  beforeEach(() => {
    permit = new StartPermit();
    permit.recall({ recallIndex: 5 });
    permit.recordGrant({ recallIndex: 5 }, 0, 0);
  });

  test("allows no start after it expires", () => {
    expect(permit.accept(6, 1, 0)).toBe(PREFETCH_WAIT_MS);
    expect(permit.accept(6, 1, PERMIT_MS - 1)).toBe(PERMIT_MS);
    expect(permit.accept(6, 1, PERMIT_MS)).toBeUndefined();
  });

  test("rejects recalled tasks, and tracks when the accepted ones can no longer start", () => {
    permit.accept(6, 1, 0);
    expect([7, 5].map((recallIndex) => permit.recall({ recallIndex }))).toEqual([true, false]);
    expect(permit.lastStartByMs).toBe(PREFETCH_WAIT_MS);

    expect(permit.accept(7, 1, 30)).toBeUndefined();
    expect(permit.accept(8, 1, 30)).toBeDefined();
  });

  test("limits the size of waiting payloads", () => {
    expect(permit.accept(6, MAX_PREFETCH_LENGTH, 0)).toBeDefined();
    expect(permit.accept(6, 1, 1)).toBeUndefined();
    expect(permit.accept(6, 1, PREFETCH_WAIT_MS)).toBeDefined();
  });

  test("rejects tasks that were assigned before a hand-back reached the log", () => {
    permit.recordReturned({ taskId: "a", fence: 6 });
    permit.observeLog(7, () => true);
    expect(permit.accept(7, 1, 0)).toBeUndefined();

    permit.observeLog(9, () => false);
    expect(permit.accept(8, 1, 0)).toBeUndefined();
    expect(permit.accept(9, 1, 0)).toBeDefined();
  });
});

describe("tasks whose definitions are in Redis", () => {
  const definition = TaskDefinition.decode(new Uint8Array());

  /** Only "cached" is in the log, and Redis returns one definition per read. */
  function addAwaitingTasks(isAvailable: Promise<unknown>): string[] {
    const handedBack: string[] = [];
    const startAll = (): void =>
      tasks.drain(({ assignment }) => started.push(assignment.taskId) > 0);
    const tasks = new DefinitionQueue({
      definitions: new Map([["cached", definition]]),
      fetchDefinitions: ([id = ""]) => isAvailable.then(() => new Map([[id, definition]])),
      onReady: startAll,
      handBack: ({ assignment }) => handedBack.push(assignment.taskId),
      logger: { debug: () => undefined },
    });
    for (const id of ["a", "b", "cached"]) {
      tasks.add(runningTask(id, 1, id === "a" ? {} : { behindSlots: 1 }));
      startAll();
    }
    return handedBack;
  }

  test("start in order, without a pause between reads", async () => {
    addAwaitingTasks(Promise.resolve());
    await turns();
    expect(started).toEqual(["a", "b", "cached"]);
  });

  test("are handed back if they were prefetched and Redis does not respond", async () => {
    const handedBack = addAwaitingTasks(Promise.withResolvers().promise);
    await advance(PREFETCH_WAIT_MS);
    expect(handedBack).toEqual(["b", "cached"]);
  });
});
