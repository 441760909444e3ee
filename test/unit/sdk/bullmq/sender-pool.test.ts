import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test } from "vitest";
import { SenderPool } from "../../../../src/sdk/bullmq/sender-pool.js";
import { changes, transaction } from "../../../support/transactions.js";

const BULK_BYTES = 300_000;

function setUp() {
  const sent: string[] = [];
  const responses = new Map<string, () => void>();
  let senders = 0;
  const pool = new SenderPool(() => {
    const sender = senders++;
    return {
      send: ({ queue: name }) => {
        sent.push(`${name} on ${sender}`);
        return new Promise((resolve) => responses.set(name, resolve));
      },
    };
  });
  /** The first letter of the name is the order key. */
  const send = (name: string, bytes = 1, timeoutMs = 60_000) =>
    pool.send(name[0], transaction(name, [changes.publish("x".repeat(bytes))]), timeoutMs);
  const respond = (name: string) => (responses.get(name)(), nextTurn());
  return { sent, send, respond };
}

test("a queue has its own sender from a bulk transaction until it has caught up", async () => {
  const { sent, send, respond } = setUp();

  void Promise.all([send("a1", BULK_BYTES), send("a2"), send("b1")]);
  await Promise.all([respond("a1"), respond("a2")]);
  void Promise.all([send("a3"), send("c1", BULK_BYTES)]);

  expect(sent).toEqual(["a1 on 1", "a2 on 1", "b1 on 0", "a3 on 0", "c1 on 1"]);
});

test("a queue keeps its order when it changes senders", async () => {
  const { sent, send, respond } = setUp();

  void Promise.all([send("a1"), send("a2", BULK_BYTES), send("a3"), send("b1")]);
  expect(sent.splice(0)).toEqual(["a1 on 0", "b1 on 0"]);
  await respond("a1");

  expect(sent).toEqual(["a2 on 1", "a3 on 1"]);
});

test("a transaction that times out behind earlier ones is never sent", async () => {
  const { sent, send, respond } = setUp();

  void send("a1");
  await expect(send("a2", BULK_BYTES, 1)).rejects.toThrow("not sent");
  await respond("a1");

  expect(sent).toEqual(["a1 on 0"]);
});
