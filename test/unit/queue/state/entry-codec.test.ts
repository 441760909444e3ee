import * as fc from "fast-check";
import { describe, expect, it } from "vitest";
import {
  Assignment,
  type Command,
  type CommandBatch,
} from "../../../../src/gen/mesh/v1/command.js";
import { Schedule } from "../../../../src/gen/mesh/v1/schedule.js";
import { BackoffType, TaskDefinition } from "../../../../src/gen/mesh/v1/task.js";
import { encodeEntries } from "../../../../src/queue/redis/apply/command-encoder.js";
import { decodeBatch, encodeBatch } from "../../../../src/queue/state/entry-codec.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { logIndex, term } from "../../../../src/raft/index.js";
import type { Payload } from "../../../../src/wire/payload.js";

const EMPTY_BYTES = new Uint8Array();
const backoff = { type: BackoffType.EXPONENTIAL, delayMs: 1_000, maxMs: 60_000, jitter: 0.2 };
const BASE_ASSIGNMENT: Assignment = {
  ...Assignment.decode(EMPTY_BYTES),
  ...{ type: "send-email", queue: "default", priority: 5, maxAttempts: 3, backoff },
  ...{ taskId: "0".repeat(26), timeoutMs: 500, requires: ["gpu"], attempt: 1 },
};
const VARIANTS: readonly Partial<Assignment>[] = [
  ...[{ type: "other" }, { queue: "other" }, { priority: 0 }, { maxAttempts: 1 }, { timeoutMs: 0 }],
  ...[{ requires: [] }, { requires: ["ssd"] }, { backoff: undefined }],
  ...[{ attempt: 2 }, { concurrencyKey: "tenant" }],
  ...Object.keys(backoff).map((field) => ({ backoff: { ...backoff, [field]: 0 } })),
];

function batchOf(...kinds: Command["kind"][]): CommandBatch {
  return { atMs: 1, commands: kinds.map((kind) => ({ kind })) };
}

function assignCommand(assignments: Assignment[]): Command["kind"] {
  return { $case: "assign", value: { nodeId: "a", assignments } };
}

function taskOf(data: Payload): TaskDefinition {
  return { ...TaskDefinition.decode(EMPTY_BYTES), id: "t", queue: "q", data };
}

function submitCommand(data: Payload): Command["kind"] {
  return { $case: "submit", value: { tasks: [taskOf(data)] } };
}

describe("assignments in the log", () => {
  const identicalAssignments = batchOf(
    assignCommand(Array.from({ length: 100 }, () => BASE_ASSIGNMENT)),
  );

  it("decode to what was encoded", async () => {
    const variant = fc.oneof(fc.constant({}), fc.constantFrom(...VARIANTS));
    const command = fc
      .array(variant.map((one) => Object.freeze({ ...BASE_ASSIGNMENT, ...one })))
      .map(assignCommand);
    await fc.assert(
      fc.property(fc.array(command), (commands) => {
        const batch = batchOf(...commands);
        expect(decodeBatch(encodeBatch(batch).data)).toEqual(batch);
      }),
    );
  });

  it("carry shared fields once", () => {
    expect(
      Buffer.from(encodeBatch(identicalAssignments).data)
        .toString()
        .match(/send-email/g),
    ).toHaveLength(1);
  });
});

describe("payload views", () => {
  const text = "1".repeat(2_000);

  function applyBatch(batch: CommandBatch): { machine: QueueMachine; data: Uint8Array } {
    const machine = new QueueMachine();
    const { data, batch: decoded } = encodeBatch(batch);
    machine.recordProposed({ index: 1, term: 1, batch: decoded });
    machine.apply([{ index: logIndex(1), term: term(1), kind: "command", data }]);
    return { machine, data };
  }

  it("refer to the log entry, not to the request", () => {
    const { machine, data } = applyBatch(batchOf(submitCommand(Buffer.from(text))));
    const kind = machine.recentEntry(1)?.batch?.commands[0]?.kind;
    const recent = kind?.$case === "submit" ? kind.value.tasks[0] : undefined;
    for (const task of [recent, machine.definitions.get("t")]) {
      expect((task?.data as Buffer | undefined)?.buffer).toBe(data.buffer);
    }
  });

  it("do not keep a much larger entry alive", () => {
    const schedule = { ...Schedule.decode(EMPTY_BYTES), name: "s", task: taskOf(text) };
    const { machine } = applyBatch(
      batchOf(submitCommand(Buffer.from(text)), { $case: "putSchedule", value: { schedule } }),
    );
    expect(machine.schedules.get("s")?.schedule.task?.data).toBe(text);
    const cached = machine.definitions.get("t")?.data as Buffer;
    expect(cached.toString()).toBe(text);
    expect(cached.buffer.byteLength).toBeLessThan(text.length + 100);
  });

  it.each(["a", "é", "€"])("of %s are stored in Redis like text", (character) => {
    const packed = (data: Payload): Buffer =>
      encodeEntries([{ index: 1, term: 1, batch: batchOf(submitCommand(data)) }]).packed;
    for (const data of [character.repeat(512), character.repeat(513)]) {
      expect(packed(Buffer.from(data))).toEqual(packed(data));
    }
  });
});
