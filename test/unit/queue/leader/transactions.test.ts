// Tests how long a call of a session waits for the one before it.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { Verdicts } from "../../../../src/queue/leader/redis-pipeline/verdicts.js";
import {
  Transactions,
  type TransactionsParts,
} from "../../../../src/queue/leader/requests/transactions.js";
import type { TransactionCall } from "../../../../src/queue/leader/scheduler/transaction-queue.js";
import { problemFrom } from "../../../../src/rpc/transport/status.js";
import { changes, transaction } from "../../../support/transactions.js";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** A leader whose window is full until `openWindow` is called. */
function busyLeader() {
  const proposed: number[] = [];
  const { promise: opened, resolve: openWindow } = Promise.withResolvers<void>();
  const transactions = new Transactions({
    now: () => 0,
    progress: { state: { kind: "in-sync" } },
    admission: { admitWrite: () => undefined },
    flowControl: { enqueue: () => [opened.then(() => () => undefined)] },
    proposer: {
      transact: (call: TransactionCall) => {
        call.results = [];
        return Promise.resolve(proposed.push(call.command.sequence));
      },
    },
    verdicts: new Verdicts(() => Promise.resolve(true)),
  } as unknown as TransactionsParts);
  const request = { transactions: [transaction("q", [changes.publish("x")])], session: "s" };
  const send = (sequence: number) =>
    transactions.transact({ ...request, sequence, settledThrough: 0 }, problemFrom);
  return { proposed, openWindow, send };
}

test("a call waits for as long as the one before it waits for the window", async () => {
  const { proposed, openWindow, send } = busyLeader();
  const calls = Promise.all([send(1), send(2), send(3)]);

  await vi.advanceTimersByTimeAsync(10_000);
  openWindow();

  await calls;
  expect(proposed).toEqual([1, 2, 3]);
});

test("calls are rejected if an earlier one does not arrive", async () => {
  const { send } = busyLeader();
  const calls = Promise.allSettled([send(3), send(2)]);

  await vi.advanceTimersByTimeAsync(2_000);

  const rejected = { reason: { code: "overloaded" } };
  expect(await calls).toMatchObject([rejected, rejected]);
});
