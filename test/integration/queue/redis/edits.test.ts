// Tests debouncing, edits and retention overrides in the apply script.
import { describe, expect, it } from "vitest";
import type { EditCommand } from "../../../../src/gen/mesh/v1/command.js";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  definition,
  drop,
  expire,
  failed,
  finish,
  operate,
  promote,
  retry,
  settle,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

let log: AppliedLog;
withFreshRedis((_, freshLog) => {
  log = freshLog;
});

const { SCHEDULED, PENDING, COMPLETED, DEAD } = TaskStatus;
const LARGE_DATA = JSON.stringify("x".repeat(2_000));
const task = (id: string) => log.reader.getTask(id);

describe("debounce", () => {
  /** Submits a debounced task, and returns the ID of the task that it created or merged into. */
  async function submitDebounced(id: string, data: string, afterMs: number, overrides = {}) {
    const atMs = AT_MS + afterMs;
    const debounce = { key: "doc", delayMs: 100, maxDelayMs: 250 };
    const times = { createdAtMs: atMs, runAtMs: atMs + 100 };
    const { duplicates } = await log.append(
      submit(definition(id, { data, debounce, ...times, ...overrides })),
      atMs,
    );
    return duplicates[0]?.existingId ?? id;
  }

  async function start(id: string, afterMs: number) {
    return (await log.append([promote(10), assign([id])], AT_MS + afterMs)).index;
  }

  it("replaces the data and postpones the task, up to its maximum delay", async () => {
    await submitDebounced("a", "1", 0);
    expect(await submitDebounced("b", LARGE_DATA, 90)).toBe("a");
    expect(await task("a")).toMatchObject({ data: LARGE_DATA, runAtMs: AT_MS + 190 });
    await submitDebounced("c", "3", 180);
    expect(await task("a")).toMatchObject({ data: "3", runAtMs: AT_MS + 250, status: SCHEDULED });
  });

  it("replaces the data of a pending task without postponing it", async () => {
    await submitDebounced("a", "1", 0);
    const { promoted } = await log.append(promote(10), AT_MS + 100);
    await submitDebounced("b", "2", 110);
    expect(promoted).toMatchObject([{ id: "a", mutable: true }]);
    expect(await task("a")).toMatchObject({ data: "2", status: PENDING });
  });

  it.each([
    [undefined, PENDING],
    [5, DEAD],
  ])(
    "at version %s, a retry of data older than a removed task's gives status %i",
    async (version, status) => {
      log.version = version;
      await submitDebounced("a", "1", 0);
      await log.append(finish(dead("a", await start("a", 100))));
      await submitDebounced("b", "2", 100);
      await log.append([finish(dead("b", await start("b", 200))), drop("b"), retry("a")]);
      expect(await task("a")).toMatchObject({ status });
    },
  );

  it("keeps other queues and types separate", async () => {
    await submitDebounced("a", "1", 0);
    expect(await submitDebounced("b", "2", 0, { queue: "other" })).toBe("b");
    expect(await submitDebounced("c", "3", 0, { type: "other" })).toBe("c");
  });

  it("does not apply a resent submission over a later one", async () => {
    await submitDebounced("a", "1", 0);
    await submitDebounced("b", "2", 10);
    await submitDebounced("c", "3", 20);
    expect([await submitDebounced("a", "1", 30), await submitDebounced("b", "2", 30)]).toEqual([
      "a",
      "a",
    ]);
    expect(await task("a")).toMatchObject({ data: "3" });
  });

  it("runs one follow-up after a task that has started, even if that task fails", async () => {
    await submitDebounced("a", "1", 0);
    const first = await start("a", 100);
    expect(await submitDebounced("b", "2", 110)).toBe("b");
    await log.append(finish(failed("a", first, AT_MS + 500)), AT_MS + 120);
    expect(await submitDebounced("c", "3", 130)).toBe("b");
    const second = await start("a", 500);
    expect(await task("b")).toMatchObject({ status: SCHEDULED, waitsFor: ["a"] });

    await log.append([finish(dead("a", second)), settle()], AT_MS + 510);

    expect(await task("a")).toMatchObject({ status: DEAD, data: "1" });
    expect(await task("b")).toMatchObject({ status: PENDING, data: "3" });
    const { retried } = await log.append(retry("a"), AT_MS + 520);
    expect(retried).toMatchObject([{ result: "not-retryable" }]);
  });

  it("queues another task behind the running one if the first such task was cancelled", async () => {
    await submitDebounced("a", "1", 0);
    await start("a", 100);
    await submitDebounced("b", "2", 110);
    await log.append(cancel("b"), AT_MS + 120);
    expect(await submitDebounced("c", "3", 130)).toBe("c");
    expect(await task("c")).toMatchObject({ waitsFor: ["a"] });
  });
});

describe("an edit", () => {
  const edit = (id: string, values: Partial<EditCommand>) =>
    log.append(
      operate(`edit ${log.lastIndex}`, AT_MS + 1_000, {
        $case: "edit",
        value: { taskIds: [id], dataOwner: "", ...values },
      }),
    );

  it("moves a pending task to another priority, and keeps the rest of its definition", async () => {
    await log.append(submit(definition("a", { data: LARGE_DATA, concurrencyKey: "k" })));
    const before = await task("a");

    const { promoted } = await edit("a", { priority: 0, data: "1" });

    expect(promoted).toMatchObject([{ id: "a", priority: 0, mutable: true }]);
    expect(await task("a")).toEqual({ ...before, priority: 0, data: "1" });
    expect((await log.reader.getDefinitions(["a"])).get("a")).toMatchObject({ priority: 0 });
    expect(await log.reader.pendingQueues()).toEqual([
      { queue: "default", priority: 0, pending: 1 },
    ]);
  });

  it("postpones and promotes a task, but does not skip its dependencies", async () => {
    await log.append(submit("a", definition("b", { after: ["a"] })));
    expect(await edit("a", { runAtMs: AT_MS + 50 })).toMatchObject({
      wakeAtMs: AT_MS + 50,
      promoted: [],
    });
    expect((await edit("a", { runAtMs: AT_MS })).promoted).toMatchObject([{ id: "a" }]);
    await edit("b", { runAtMs: AT_MS });
    expect(await task("b")).toMatchObject({ status: SCHEDULED, waitsFor: ["a"] });
  });

  it("leaves running and finished tasks unchanged", async () => {
    await log.append([submit("a", "b"), assign(["a", "b"]), finish(completed("b", 1))]);
    const before = [await task("a"), await task("b")];
    for (const id of ["a", "b"]) await edit(id, { data: "1", priority: 9, runAtMs: AT_MS + 5 });
    expect([await task("a"), await task("b")]).toEqual(before);
  });
});

it("a task with its own retention is removed by that limit, once clients have had time to read it", async () => {
  const taskWithRetention = definition("own", { retention: { completedMs: 1_000 } });
  await log.append([submit(taskWithRetention, "plain"), assign(["own", "plain"])]);
  await log.append(finish(completed("own", 1), completed("plain", 1)));
  const rule = { status: COMPLETED, endedBeforeMs: AT_MS + 5_000, maxCount: 10 };

  await log.append(expire(10, rule));
  await log.append(expire(10, { ...rule, ownAge: true, endedBeforeMs: AT_MS + 1_000 }));
  await log.append(expire(10, { ...rule, ownAge: true, changedThrough: 1 }));
  expect([...(await log.reader.existing(["own", "plain"]))]).toEqual(["own"]);

  await log.append(expire(10, { ...rule, ownAge: true, changedThrough: 2 }));
  expect(await task("own")).toBeUndefined();
});

describe.each([undefined, 5])("an entry of version %s", (version) => {
  it("keeps the delay of a retried task from version 5 on", async () => {
    log.version = version;
    await log.append([submit(definition("a", { runAtMs: AT_MS + 500 })), cancel("a"), retry("a")]);
    expect(await task("a")).toMatchObject(
      version ? { status: SCHEDULED, runAtMs: AT_MS + 500 } : { status: PENDING },
    );
  });

  it("records the idempotency key of a unique key's duplicate from version 5 on", async () => {
    log.version = version;
    await log.append(
      submit(...["a", "b"].map((id) => definition(id, { uniqueKey: "u", idempotencyKey: id }))),
    );
    expect((await log.reader.idempotent(["b"], AT_MS)).get("b")).toBe(version && "a");
  });
});
