// The audit of Redis against the log, where what it goes by has to be told from damage.
import { expect, test } from "vitest";
import { CommandBatch } from "../../../src/gen/mesh/v1/command.js";
import { LogAudit } from "../../../src/node/leader/log-audit.js";
import { IDEMPOTENCY_WINDOW_MS } from "../../../src/queue/state/definition-rules.js";
import { taskDefinition } from "../../support/queue-fixtures.js";

/** What is found of a task that was submitted with a key, is not in Redis, and has not ended by the log. */
async function found({ passedMs }: { readonly passedMs: number }): Promise<readonly string[]> {
  // Long before any clock of a machine: it is no matter what that shows.
  const atMs = 1_000;
  const tasks = [taskDefinition("copy", { idempotencyKey: "key" })];
  const batch = {
    ...{ ...CommandBatch.decode(new Uint8Array()), atMs },
    commands: [{ kind: { $case: "submit" as const, value: { tasks } } }],
  };
  const audit = new LogAudit({
    log: {
      firstIndex: () => 1,
      appliedIndex: () => 1,
      read: () => [{ index: 1, term: 1, batch }],
    },
    snapshot: () => undefined,
    reader: {
      existing: () => Promise.resolve(new Set<string>()),
      idempotent: () => Promise.resolve(new Map<string, string>()),
      reflecting: (_index, read) => read(),
    },
    logTimeMs: () => atMs + passedMs,
  });
  const ids: string[] = [];
  const tell = ({ taskId = "" }: { readonly taskId?: string }): void => void ids.push(taskId);
  await audit.run(1, tell, new AbortController().signal);
  return ids;
}

test("a task is missed by log time, as its idempotency key is forgotten, whatever the clock shows", async () => {
  expect(await found({ passedMs: IDEMPOTENCY_WINDOW_MS - 1 })).toEqual(["copy"]);
  expect(await found({ passedMs: IDEMPOTENCY_WINDOW_MS })).toEqual([]);
});
