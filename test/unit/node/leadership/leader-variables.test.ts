// Tests the limits and failure handling of variable calls, without a mesh.
import { Metadata } from "@grpc/grpc-js";
import { describe, expect, test } from "vitest";
import type { WriteVariablesCommand } from "../../../../src/gen/mesh/v1/command.js";
import { VariableOutcome, type VariableSelector } from "../../../../src/gen/mesh/v1/variable.js";
import { variableHandlers } from "../../../../src/node/leadership/leader-variables.js";
import type { TransactRequest } from "../../../../src/gen/mesh/v1/transaction.js";
import {
  Transactions,
  type TransactionsParts,
} from "../../../../src/queue/leader/requests/transactions.js";
import { changes, transaction } from "../../../support/transactions.js";
import { VariableWriter } from "../../../../src/queue/leader/requests/variable-writer.js";
import { Verdicts } from "../../../../src/queue/leader/redis-pipeline/verdicts.js";
import { RedisUnavailable } from "../../../../src/queue/redis/errors.js";
import { emptyOutcome } from "../../../support/queue/redis/applied-log.js";
import { variableSelector, variableWrite, type WriteFields } from "../../../support/variables.js";

const MIB = 1_048_576;
const CONTEXT = {
  signal: new AbortController().signal,
  deadlineMs: Infinity,
  metadata: new Metadata(),
};

/** A leader that commits immediately, and whose Redis cannot be read. */
function fakeLeader({ confirms = true } = {}) {
  const commands: WriteVariablesCommand[] = [];
  const verdicts = new Verdicts(() => Promise.resolve(confirms));
  const variables = new VariableWriter({
    verdicts,
    flowControl: { enqueue: () => [] },
    admission: { admitWrite: () => undefined },
    progress: { state: { kind: "in-sync" } },
    proposer: {
      command: (kind) => {
        if (kind.$case !== "writeVariables") throw new Error(`unexpected ${kind.$case}`);
        const index = commands.push(kind.value);
        const written = kind.value.writes.map(({ id }) => [id, VariableOutcome.WRITTEN] as const);
        if (confirms) verdicts.record({ ...emptyOutcome(index), variableWrites: written });
        return Promise.resolve(index);
      },
    },
  });
  // Only the checks that precede a proposal are tested here.
  const transactions = new Transactions({
    progress: { state: { kind: "in-sync" } },
    admission: { admitWrite: () => undefined },
    now: () => 0,
  } as TransactionsParts);
  const handlers = variableHandlers({
    leadership: { requireLeader: () => ({ variables, transactions }) },
    queries: { query: () => Promise.reject(new RedisUnavailable("it is down")) },
    reader: { readAtIndex: (_index, read) => read() },
    variables: { read: () => Promise.reject(new RedisUnavailable("it is down")) },
    reads: { readAcknowledged: (read) => read(0) },
    now: () => 0,
  });
  return {
    commands,
    transact: async (fields: Partial<TransactRequest>) =>
      handlers.transact(
        { transactions: [], session: "s", sequence: 1, settledThrough: 0, ...fields },
        CONTEXT,
      ),
    query: async () =>
      handlers.queryQueue({ name: "mail", queries: [], variablePrefix: "" }, CONTEXT),
    read: async (selector: Partial<VariableSelector>, count = 1) =>
      handlers.readVariables(
        { name: "mail", selectors: times(count, variableSelector(selector)) },
        CONTEXT,
      ),
    write: async (fields: WriteFields, selectors: VariableSelector[] = [], name = "mail") =>
      handlers.writeVariables({ name, write: variableWrite(fields), selectors }, CONTEXT),
  };
}

function times<Item>(count: number, item: Item): Item[] {
  return Array.from({ length: count }, () => item);
}

describe("limits", () => {
  const change = (fields: object): WriteFields => ({ changes: [{ key: "k", ...fields }] });

  test.each<[string, string, WriteFields]>([
    ["an empty key", "write.changes.key", change({ key: "" })],
    ["a long key", "write.changes.key", change({ key: "k".repeat(1_025) })],
    ["an invalid owner", "write.changes.taskId", change({ taskId: "42" })],
    ["a large value", "write.changes.value", change({ value: "é".repeat(MIB / 2 + 1) })],
    ["a leading control character", "write.changes.value", change({ value: "\u0001x" })],
    ["a TTL of 0", "write.changes.ttlMs", change({ value: "1", ttlMs: 0 })],
    ["a TTL of a century", "write.changes.ttlMs", change({ value: "1", ttlMs: 3.2e12 })],
    ["a condition without a key", "write.conditions.key", { conditions: [{}] }],
    ["a large notice", "write.notices", { notices: ["x".repeat(16_385)] }],
    ["1,001 items", "write", { notices: times(1_000, ""), conditions: [{ key: "k" }] }],
    ["more than 1.25 MiB", "write", { notices: times(81, "x".repeat(16_384)) }],
  ])("a write with %s is rejected before it is logged", async (_, field, fields) => {
    const { write, commands } = fakeLeader();

    await expect(write(fields)).rejects.toMatchObject({ code: "invalid_field", field });
    expect(commands).toEqual([]);
  });

  test.each<[string, Partial<VariableSelector>, number?]>([
    ["selectors", { key: "k" }, 1_001],
    ["selectors.key", { key: "" }],
    ["selectors.limit", { isPrefix: true, limit: 1_001 }],
    ["selectors.after", { isPrefix: true, key: "a/", after: "b/" }],
    ["selectors.after", { isPrefix: true, after: "k".repeat(1_025) }],
  ])("a read with invalid %s is rejected", async (field, selector, count) => {
    await expect(fakeLeader().read(selector, count)).rejects.toMatchObject({
      code: "invalid_field",
      field,
    });
  });

  test("the queue must have a valid name", async () => {
    await expect(fakeLeader().write({}, [], "a\u0005b")).rejects.toMatchObject({ field: "name" });
  });

  test("small writes share a log entry, which holds a limited number of items", async () => {
    const { write, commands } = fakeLeader();

    await Promise.all(times(100, { notices: [""] }).map((fields) => write(fields)));
    await Promise.all(times(5, { notices: times(1_000, "") }).map((fields) => write(fields)));

    expect(commands.map(({ writes }) => writes.length)).toEqual([100, 2, 2, 1]);
  });
});

test("a write is outcome_unknown if Redis does not confirm it, or the read after it fails", async () => {
  const fields = { changes: [{ key: "k", value: "1" }] };
  const unknown = { code: "outcome_unknown" };

  await expect(fakeLeader({ confirms: false }).write(fields)).rejects.toMatchObject(unknown);
  await expect(fakeLeader().write(fields, [variableSelector({ key: "k" })])).rejects.toMatchObject(
    unknown,
  );
  await expect(fakeLeader().read({ key: "k" })).rejects.toMatchObject({
    code: "redis_unavailable",
  });
});

test("an invalid call of Transact names its field", async () => {
  const { transact } = fakeLeader();
  const large = transaction("mail", times(41, changes.publish("x".repeat(MIB))));

  for (const [field, fields] of [
    ["session", { session: "s".repeat(65) }],
    ["sequence", { sequence: 0 }],
    ["sequence", { sequence: 17 }],
    ["transactions", { transactions: [large] }],
  ] as [string, Partial<TransactRequest>][]) {
    await expect(transact(fields)).rejects.toMatchObject({ field });
  }
});
