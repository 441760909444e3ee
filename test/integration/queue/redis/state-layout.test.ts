// Pins the stored bytes of a run state. Redis and snapshots hold states that earlier releases wrote.
import type { Redis } from "ioredis";
import { expect, test } from "vitest";
import { AttemptOutcome, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import { decodeRunState } from "../../../../src/queue/redis/records/run-state.js";
import { StateView } from "../../../../src/queue/redis/records/state-view.js";
import { expandStateMacros } from "../../../../src/queue/redis/script.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  dead,
  definition,
  failure,
  finish,
  release,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

/** A new task's fields in stored order, in hexadecimal. */
const SUBMITTED = {
  status: "02",
  attempts: "00000000",
  losses: "00000000",
  runAt: "427977420dc00000",
  startedAt: "0000000000000000",
  finishedAt: "0000000000000000",
  fence: "0000000000000000",
  sequence: "0005 3136333834",
  lane: "00000009 353a64656661756c74",
  worker: "0000",
  definition:
    "00000057 0a0161120770726f636573731a0d2248656c6c6f20576f726c6422220764656661756c7428053003" +
    "3a12080110e80718e0d40321000000000000d03f40d00f4a036770755880b883a1f7326080b883a1f732f001e0d403",
  error: "0000",
  result: "00000000",
  history: "00000000",
  changed: "3ff0000000000000",
  options: "0000000e 95cb427977421c660000a0010090",
  lapses: "00000000",
};

/** The same task after an expired lease and a fatal error. No two fields have the same bytes. */
const DEAD = {
  ...SUBMITTED,
  status: "06",
  attempts: "00000003",
  startedAt: "427977420dc01000",
  finishedAt: "427977420dc09000",
  fence: "4010000000000000",
  worker: "0006 6e6f64652d31",
  error: "0014 0a0869742062726f6b6512054572726f721a0101",
  history:
    "00000053 929801a66e6f64652d3102cf000001977420dc00cf000001977420dc0007a4676f6e6503" +
    "9903a66e6f64652d3104cf000001977420dc01cf000001977420dc0902a869742062726f6b6505a7617420776f726b",
  changed: "4014000000000000",
  lapses: "00000001",
};

const hex = (fields: Record<string, string>) => Object.values(fields).join("").replaceAll(" ", "");
const bytesOf = (fields: Record<string, string>) => Buffer.from(hex(fields), "hex");

let redis: Redis;
let log: AppliedLog;
withFreshRedis((client, fresh) => ([redis, log] = [client, fresh]));

test("the scripts store the pinned bytes", async () => {
  const stored = async () => (await redis.getBuffer(log.keys.task("a")))?.toString("hex");
  await log.append(submit(definition("a", { deadlineMs: 60_000 })));
  expect(await stored()).toBe(hex(SUBMITTED));

  await log.append(assign(["a"]));
  await log.append(release("a", 2, { reason: AttemptOutcome.LAPSED }));
  await log.append(assign(["a"], { attempt: 3 }));
  await log.append(finish(dead("a", 4)));
  expect(await stored()).toBe(hex(DEAD));
});

test("decodeRunState reads every field of the pinned bytes", () => {
  const suspension = "94010091a36e617090"; // [1, 0, ["nap"], []]
  const bytes = bytesOf({ ...DEAD, losses: "00000002", result: "00000002 3432", suspension });

  expect(decodeRunState(bytes)).toMatchObject({
    status: TaskStatus.DEAD,
    attempts: 3,
    losses: 2,
    runAtMs: AT_MS,
    startedAtMs: AT_MS + 1,
    finishedAtMs: AT_MS + 9,
    fence: 4,
    sequence: 16_384,
    priority: 5,
    queue: "default",
    workerId: "node-1",
    definition: bytesOf({ definition: DEAD.definition }).subarray(4),
    error: failure,
    result: { kind: "inline", text: "42" },
    history: [{ fence: 2 }, { fence: 4 }],
    changedIndex: 5,
    options: { deadlineAtMs: AT_MS + 60_000 },
    lapses: 1,
    suspension: { sleeps: ["nap"], wakeAtMs: AT_MS },
  });
});

test("StateView reads fields in any order", () => {
  const view = new StateView(bytesOf(DEAD));

  expect(view.options.deadlineAtMs).toBe(AT_MS + 60_000);
  expect(view.error).toEqual(bytesOf({ error: DEAD.error }).subarray(2));
  expect([view.workerId, view.type, view.queue]).toEqual(["node-1", "process", "default"]);
  expect([view.sequence, view.finishedAtMs]).toEqual([16_384, AT_MS + 9]);
  expect(view.status).toBe(TaskStatus.DEAD);
});

test("NEW_STATE rejects an unknown field", () => {
  expect(() => expandStateMacros("NEW_STATE { FENSE = 1 }")).toThrow('got "FENSE = 1"');
});
