// Tests which committed changes a node logs, and the limit on those lines.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { QueueChange } from "../../../../src/contract/worker-protocol.js";
import { Finish, Release } from "../../../../src/gen/mesh/v1/command.js";
import { Suspension } from "../../../../src/gen/mesh/v1/steps.js";
import { AssignmentLog } from "../../../../src/node/tracing/assignment-log.js";
import { runningTask } from "../../../support/queue-fixtures.js";

const EMPTY = new Uint8Array();
const OWN = runningTask("a", 10);
const COMPLETED = { $case: "completed", value: '"secret"' } as const;

const released = (nodeId: string, suspension?: Suspension): QueueChange => ({
  kind: "released",
  running: runningTask("a", 1, { nodeId }),
  release: { ...Release.decode(EMPTY), suspension },
});
const finished = (outcome: Finish["outcome"], running = OWN): QueueChange => ({
  kind: "finished",
  running,
  finish: { ...Finish.decode(EMPTY), outcome },
});

function createLog() {
  const write = vi.fn<(fields: object, message: string) => void>();
  const messages = () => write.mock.calls.map(([, message]) => message);
  return { log: new AssignmentLog("n1", write), write, messages };
}

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

test.each<[string, QueueChange[], string]>([
  ["a lost node", [released("n2")], "task moved from n2 to n1"],
  ["two lost nodes", [released("n2"), released("n3")], "task moved from n3 to n1"],
  ["its own restart", [released("n1")], "task assigned to n1"],
  [
    "a suspension",
    [released("n2"), released("n3", Suspension.decode(EMPTY))],
    "task assigned to n1",
  ],
])("a node logs an assignment after %s", (_, earlier, message) => {
  const { log, messages } = createLog();
  log.applied([...earlier, { kind: "assigned", running: OWN }]);
  log.accepted(OWN);

  expect(messages()).toEqual([message]);
});

test("a snapshot discards the previous owners", () => {
  const { log, messages } = createLog();
  log.applied([released("n2")]);
  log.restored();
  log.accepted(OWN);

  expect(messages()).toEqual(["task assigned to n1"]);
});

test("outcomes are logged without results or errors", () => {
  const { log, write } = createLog();
  const error = { name: "Error", message: "secret", stack: "" };
  log.accepted(OWN);
  log.applied([
    finished({ $case: "dead", value: { error, timedOut: false } }),
    finished(COMPLETED),
  ]);

  const fields = { taskId: "a", taskType: "process" };
  expect(write.mock.calls).toEqual([
    [fields, "task assigned to n1"],
    [fields, "task failed attempt 1 on n1"],
    [fields, "task completed on n1"],
  ]);
});

test("the attempts of earlier processes and other nodes are not logged", () => {
  const { log, messages } = createLog();
  const replayed = runningTask("b", 5);
  log.applied([{ kind: "assigned", running: replayed }, finished(COMPLETED, replayed)]);
  log.accepted(OWN);
  log.applied([finished(COMPLETED, runningTask("c", 11, { nodeId: "n2" }))]);

  expect(messages()).toEqual(["task assigned to n1"]);
});

test("lines beyond the limit are counted, and logging resumes in the next window", () => {
  const { log, write } = createLog();
  for (let count = 0; count < 250; count += 1) log.accepted(OWN);
  expect(write).toHaveBeenCalledTimes(200);

  vi.advanceTimersByTime(10_000);
  expect(write).toHaveBeenLastCalledWith({ omitted: 50 }, "omitted lines about tasks");

  log.accepted(OWN);
  expect(write).toHaveBeenCalledTimes(202);
});
