import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test } from "vitest";
import { TransactionResult } from "../../../src/gen/mesh/v1/transaction.js";
import { TransactionSender } from "../../../src/rpc/calls/transaction-sender.js";
import { changes, transaction } from "../../support/transactions.js";

test.each([
  [500_000, 8],
  [5_000_000, 1],
])("of transactions with %i bytes, %i are in flight", async (bytes, expected) => {
  const responses: (() => void)[] = [];
  const results = [TransactionResult.decode(new Uint8Array())];
  const sender = new TransactionSender(
    () => new Promise((resolve) => responses.push(() => resolve({ results, nowMs: 0 }))),
  );
  const large = transaction("q", [changes.set("k", "x".repeat(bytes))]);

  const sent = Array.from({ length: 10 }, () => sender.send(large, 60_000));
  await nextTurn();
  expect(responses).toHaveLength(expected);

  responses[0]();
  await sent[0];
  await nextTurn();
  expect(responses).toHaveLength(expected + 1);
});
