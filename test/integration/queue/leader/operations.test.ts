// Tests that a mutating call takes effect once, despite duplicates, late copies and leader changes.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { ulid } from "ulid";
import type { Command } from "../../../../src/gen/mesh/v1/command.js";
import { QueueError } from "../../../../src/contract/errors.js";
import { operation, submission, turns } from "../../../support/queue-fixtures.js";
import { ScriptedLeader, withRedis } from "./scripted-leader.js";

const ID = ulid(1);
const cancel = (): NonNullable<Command["kind"]> => ({ $case: "cancel", value: { taskIds: [ID] } });

const permanentFailure = {
  $case: "failure",
  value: { error: { name: "E", message: "m", stack: "" }, retryable: false, timedOut: false },
} as const;

async function commitAll(leader: ScriptedLeader): Promise<void> {
  await leader.quiesce();
  await leader.advance(20);
}

/** Creates a task that stays pending because no node is attached. */
async function leaderWithPendingTask(): Promise<ScriptedLeader> {
  const leader = new ScriptedLeader();
  leader.submit(submission({ id: ID }));
  await commitAll(leader);
  return leader;
}

withRedis();
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
});
afterEach(() => vi.useRealTimers());

describe("a duplicate call", () => {
  test("has no effect if an earlier leader applied it and the task has changed since", async () => {
    const leader = await leaderWithPendingTask();
    const cancelled = leader.newOperation();
    leader.cancel(ID, cancelled);
    await commitAll(leader);
    await leader.changeLeader(0);
    await commitAll(leader);
    const retried = leader.newOperation();
    leader.retry(ID, retried);
    await commitAll(leader);
    expect(await leader.storedStatus(ID)).toBe("pending");

    // Deliver late copies of the cancellation and then of the retry.
    leader.cancel(ID, cancelled);
    await commitAll(leader);
    expect(await leader.storedStatus(ID)).toBe("pending");
    leader.cancel(ID);
    await commitAll(leader);
    leader.retry(ID, retried);
    await commitAll(leader);

    // Each took effect only once, so the task stays cancelled.
    expect(await leader.storedStatus(ID)).toBe("cancelled");
    await leader.close();
  });

  test("takes effect once if the copies share an entry or are in flight together", async () => {
    const leader = await leaderWithPendingTask();
    const original = leader.newOperation();

    const first = leader.operate(cancel(), original);
    const second = leader.operate(cancel(), original);
    await turns(2);
    const third = leader.operate(cancel(), original);
    await commitAll(leader);

    const response = await Promise.all([first, second, third]);
    expect(new Set(response.map(({ known }) => known.index)).size).toBe(1);
    expect(response.filter(({ isFirst }) => isFirst).length).toBeGreaterThan(0);
    await leader.close();
  });

  test("does not cancel a task that has since been retried and is running", async () => {
    const leader = await leaderWithPendingTask();
    const original = leader.newOperation();
    leader.cancel(ID, original);
    await commitAll(leader);
    leader.retry(ID);
    leader.attach("n1");
    await commitAll(leader);
    expect(leader.table.get(ID)?.nodeId).toBe("n1");

    leader.cancel(ID, original);
    await commitAll(leader);

    expect(leader.table.get(ID)?.nodeId).toBe("n1");
    leader.checkSlots();
    expect(leader.violations).toEqual([]);
    await leader.close();
  });

  test("does not evict a retried task from memory", async () => {
    const leader = await leaderWithPendingTask();
    const original = leader.newOperation();
    leader.cancel(ID, original);
    await commitAll(leader);
    leader.retry(ID);
    await commitAll(leader);

    leader.cancel(ID, original);
    await commitAll(leader);
    leader.attach("n1");
    await commitAll(leader);

    expect(await leader.storedStatus(ID)).toBe("running");
    await leader.close();
  });

  test("retries only once, even if the task is dead again", async () => {
    const leader = await leaderWithPendingTask();
    leader.attach("n1");
    await commitAll(leader);
    leader.report(0, permanentFailure);
    await commitAll(leader);
    const original = leader.newOperation();
    leader.retry(ID, original);
    await commitAll(leader);
    await leader.changeLeader(0);
    await commitAll(leader);
    leader.report(0, permanentFailure);
    await commitAll(leader);
    expect(await leader.storedStatus(ID)).toBe("dead");

    leader.retry(ID, original);
    await commitAll(leader);

    expect(await leader.storedStatus(ID)).toBe("dead");
    await leader.close();
  });
});

describe("calls from several clients in one entry", () => {
  const retry = (): NonNullable<Command["kind"]> => ({
    $case: "retry",
    value: { taskIds: [ID], onlyDead: false },
  });

  test.each([
    ["retry, cancel", [retry, cancel], "cancelled"],
    ["cancel, retry", [cancel, retry], "running"],
    ["retry, cancel, retry", [retry, cancel, retry], "running"],
    ["cancel, retry, cancel", [cancel, retry, cancel], "cancelled"],
  ])("take effect in order: %s", async (_label, kinds, expected) => {
    const leader = await leaderWithPendingTask();
    if (kinds[0] === retry) leader.cancel(ID);
    await commitAll(leader);
    leader.attach("n1");

    const response = kinds.map((kind) => leader.operate(kind()));
    await turns(1);
    leader.commit(1);
    await commitAll(leader);

    const indexes = (await Promise.all(response)).map(({ known }) => known.index);
    expect(new Set(indexes).size).toBe(1);
    expect(await leader.storedStatus(ID)).toBe(expected);
    expect(leader.violations).toEqual([]);
    leader.checkSlots();
    await leader.close();
  });
});

describe("a late call", () => {
  test("has no effect once it has expired in log time", async () => {
    const leader = await leaderWithPendingTask();
    const original = operation("late", leader.logNowMs);

    const response = leader.operate(cancel(), original);
    response.catch(() => undefined);
    await commitAll(leader);

    await expect(response).rejects.toMatchObject({ code: "expired" });
    expect(await leader.storedStatus(ID)).toBe("pending");
    await leader.close();
  });

  test.each([
    ["too far in the future", 16 * 60_000, "ahead of log time"],
    ["missing", Number.NEGATIVE_INFINITY, "is missing"],
  ])("is rejected if its expiry is %s", async (_label, aheadMs, message) => {
    const leader = await leaderWithPendingTask();
    const expiresAtMs = Math.max(0, leader.logNowMs + aheadMs);
    const response = leader.operate(cancel(), operation("wrong", expiresAtMs));

    await expect(response).rejects.toMatchObject({
      code: "invalid_field",
      field: "operation.expiresAtMs",
      message: expect.stringContaining(message) as unknown,
    });
    await leader.close();
  });
});

test("a key reused with a different body is rejected", async () => {
  const leader = await leaderWithPendingTask();
  const original = { ...leader.newOperation(), fingerprint: "one" };
  void leader.operate(cancel(), original);
  await commitAll(leader);

  const response = leader.operate(cancel(), { ...original, fingerprint: "two" });
  response.catch(() => undefined);
  await commitAll(leader);

  await expect(response).rejects.toMatchObject({ code: "key_reused" });
  await leader.close();
});

test("a duplicate of a rejected call is rejected too", async () => {
  const leader = await leaderWithPendingTask();
  const original = leader.newOperation();
  const rejected = leader.leader.operations.reject(
    original,
    new QueueError("last_worker", "alone"),
  );
  rejected.catch(() => undefined);
  await commitAll(leader);
  await expect(rejected).rejects.toMatchObject({ code: "last_worker" });

  const response = leader.operate(cancel(), original);
  response.catch(() => undefined);
  await commitAll(leader);

  await expect(response).rejects.toMatchObject({ code: "last_worker" });
  expect(await leader.storedStatus(ID)).toBe("pending");
  await leader.close();
});

test("rejects cancellations and retries while too many are in flight", async () => {
  const leader = new ScriptedLeader();
  const calls = Array.from({ length: 20_001 }, (_, n) => {
    const taskIds = [ulid(n)];
    const command: NonNullable<Command["kind"]> =
      n % 2 === 0
        ? { $case: "cancel", value: { taskIds } }
        : { $case: "retry", value: { taskIds, onlyDead: false } };
    return leader.operate(command).then(
      () => "done",
      (error: unknown) => (error instanceof QueueError ? error.code : error),
    );
  });

  expect(await calls.at(-1)).toBe("overloaded");

  await leader.quiesce();
  expect(new Set(await Promise.all(calls.slice(0, -1)))).toEqual(new Set(["done"]));
  await leader.close();
});
