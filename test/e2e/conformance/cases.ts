// The behavior that every SDK must have. Each case runs against each driver.
import { expect } from "vitest";
import type { TaskJson } from "../../../src/contract/resources/task.js";
import type { MeshHttp } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import type { Driver, Instruction } from "./driver.js";

const HOUR_MS = 3_600_000;
const VALUES = [null, false, 0, "", 1.5, "größe 📦", [], { nested: [1, { empty: {} }] }];
const FAIL_ONCE: Instruction = ["once", ["fail"]];

/** A step that traces and returns its name. */
const step = (name: string): Instruction => ["step", name, ["trace", name]];
const child = (value: unknown): Instruction => ["submit", [["value", value]]];

type Cases = Readonly<Record<string, (sdk: Driver, http: MeshHttp) => Promise<void>>>;

export const CASES: Cases = {
  async "a task has every field of the HTTP API"(sdk, http) {
    const options = { queue: "mail", priority: 7, maxAttempts: 2, metadata: { user_id: "7" } };
    const id = await sdk.submit([["value", VALUES]], options);
    await sdk.result(id);
    const task = await sdk.call<TaskJson>("get", id);
    expect(task).toMatchObject({ ...options, status: "completed", result: [VALUES] });
    // Python has durations in seconds, so the `Ms` suffix is ignored.
    const fieldNames = (one: object): string[] =>
      Object.keys(one).map((key) => key.replace(/Ms$/, ""));
    expect(fieldNames(task)).toEqual(expect.arrayContaining(fieldNames(await http.task(id))));
  },

  async "an idempotency key returns the first task"(sdk) {
    const options = { idempotencyKey: sdk.type };
    expect(await sdk.submit([], options)).toBe(await sdk.submit([], options));
  },

  async "an atomic batch has dependencies by position, also on an existing task"(sdk) {
    const keyed = { uniqueKey: `atomic-${sdk.type}`, delayMs: HOUR_MS };
    const existing = await sdk.submit([], keyed);
    const items = [
      [[], { delayMs: HOUR_MS }],
      [[], keyed],
      [[], { after: [0, 1] }],
    ];
    const tasks = await sdk.call<{ id: string; created: boolean }[]>("submitAtomic", items);
    expect(tasks).toMatchObject([
      { created: true },
      { id: existing, created: false },
      { created: true },
    ]);
    expect(await sdk.call("get", tasks[2]?.id)).toMatchObject({
      waitsFor: [tasks[0]?.id, existing],
    });
  },

  async "an atomic batch with a rejected item stores nothing"(sdk) {
    const queue = `atomic-${sdk.type}`;
    // The mesh rejects the first, and the SDK the others.
    for (const options of [{ queue: "no spaces" }, { priority: "urgent" }, { after: [1] }]) {
      await expect(
        sdk.call("submitAtomic", [
          [[], { queue }],
          [[], options],
        ]),
      ).rejects.toMatchObject({
        ...{ name: "RefusedError", code: "invalid_field" },
        field: `items.1.${Object.keys(options).join()}`,
      });
    }
    await sdk.result(await sdk.submit([]));
    expect(await sdk.call("list", { queue })).toEqual([]);
  },

  async "an atomic batch has up to 10,000 tasks"(sdk) {
    const items = Array.from({ length: 10_001 }, () => [[], { queue: "large", delayMs: HOUR_MS }]);
    await expect(sdk.call("submitAtomic", items)).rejects.toMatchObject({
      code: "too_many_items",
      message: expect.stringContaining("the maximum is 10000") as string,
    });
    expect(await sdk.call("submitAtomic", items.slice(1))).toHaveLength(10_000);
  },

  async "a duplicate reports how it differs, and a scope separates keys"(sdk) {
    const options = { uniqueKey: sdk.type, delayMs: HOUR_MS };
    const first = await sdk.submit([], options);
    const elsewhere = { ...options, queue: "elsewhere" };
    expect(await sdk.call("differs", [["value", 1]], options)).toEqual(["data"]);
    await expect(sdk.submit([], elsewhere)).rejects.toMatchObject({ code: "key_reused" });
    const second = await sdk.submit([], { ...elsewhere, keyScope: "queue" });
    expect(second).not.toBe(first);
    expect(await sdk.call("find", { uniqueKey: sdk.type })).toMatchObject({
      id: second,
      keyScope: "queue",
    });
    expect(await sdk.call("bulk", "cancel", { uniqueKey: sdk.type })).toBe(2);
    expect(await sdk.call("bulk", "delete", { ids: [first, second] })).toBe(2);
    expect(await sdk.call("find", { uniqueKey: sdk.type })).toBeNull();
    await expect(sdk.call("bulk", "retry", { uniqueKey: null })).rejects.toMatchObject({
      code: "invalid_field",
    });
  },

  async "a debounced task runs with the latest data"(sdk) {
    const key = sdk.type;
    const id = await sdk.submit([["value", 1]], { debounce: { key, delayMs: HOUR_MS } });
    expect(await sdk.submit([["value", 2]], { debounce: { key, delayMs: 1 } })).toBe(id);
    expect(await sdk.result(id)).toEqual([2]);
    expect(await sdk.call("find", { debounceKey: key })).toMatchObject({ id, debounce: { key } });
  },

  async "a waiting task can be edited, and a finished one deleted"(sdk) {
    const id = await sdk.submit([["value", 1]], { delayMs: HOUR_MS });
    await expect(sdk.call("delete", id)).rejects.toMatchObject({ code: "not_deletable" });
    expect(
      await sdk.call("edit", id, [["value", 2]], { delayMs: 0, priority: "high" }),
    ).toMatchObject({ priority: 8 });
    expect(await sdk.result(id)).toEqual([2]);
    await sdk.call("delete", id);
    await expect(sdk.call("get", id)).rejects.toMatchObject({ code: "not_found" });
  },

  async "tasks and queues have a retention, which can be zero"(sdk, http) {
    const id = await sdk.submit([], { retention: { deadMs: 0 } });
    expect(await http.task(id)).toMatchObject({ retention: { completedMs: null, deadMs: 0 } });
    const retention = { completedMs: 5_000, deadCount: 0 };
    const limits = { concurrency: 3, weight: 2 };
    await sdk.call("limit", `kept-${sdk.type}`, limits);
    expect(await sdk.call("limit", `kept-${sdk.type}`, { retention })).toMatchObject({
      retention: { deadCount: 0 },
    });
    expect(await http.expectOk("GET", `/queues/kept-${sdk.type}`)).toMatchObject({
      ...limits,
      retention,
    });
  },

  async "errors have a class, a code and a field"(sdk) {
    const invalid = { name: "RefusedError", code: "invalid_field", field: "queue" };
    await expect(sdk.submit([], { queue: "no spaces" })).rejects.toMatchObject(invalid);
    const id = await sdk.submit([["die"]]);
    await expect(sdk.result(id)).rejects.toMatchObject({ name: "TaskFailedError", code: "dead" });
    await expect(sdk.call("cancel", id, {})).rejects.toMatchObject({ code: "already_ended" });
  },

  async "a handler sees its metadata and its last attempt"(sdk) {
    const options = { maxAttempts: 2, metadata: { tenant: "a" }, concurrencyKey: "a" };
    const id = await sdk.submit([["step", "first", ["context"]], FAIL_ONCE, ["context"]], options);
    expect(await sdk.result(id)).toEqual([
      { ...options, attempt: 1, isLastAttempt: false },
      null,
      { ...options, attempt: 2, isLastAttempt: true },
    ]);
  },

  async "a handler sees when its task was created"(sdk, http) {
    const id = await sdk.submit([["createdAt"]]);
    const [createdAt] = await sdk.result(id);
    expect(new Date(String(createdAt))).toEqual(new Date((await http.task(id)).createdAt));
  },

  async "progress is a percentage or JSON, and an invalid value is logged"(sdk, http) {
    const reportProgress = async (...values: readonly unknown[]): Promise<string> => {
      const id = await sdk.submit(values.map((value) => ["progress", value]));
      await sdk.result(id);
      return id;
    };
    for (const [values, expected] of [
      [[{ done: 0 }, 0], { progress: 0 }],
      [[40, { done: VALUES }], { progress: null, progressData: { done: VALUES } }],
      [[1_500], { progress: 100, progressData: 1_500 }],
    ] as const) {
      const id = await reportProgress(...values);
      await expect.poll(() => sdk.call("get", id)).toMatchObject(expected);
      await expect.poll(() => http.task(id)).toMatchObject(expected);
    }
    const id = await reportProgress("x".repeat(8_191));
    await expect
      .poll(async () => JSON.stringify(await http.expectOk("GET", `/tasks/${id}/logs`)))
      .toContain("progress was ignored: it has 8193 bytes");
  },

  async "a paused worker finishes its task and starts no other"(sdk, http) {
    const running = await sdk.submit([["hold"]]);
    await expect.poll(() => sdk.call("held")).toBe(1);
    await sdk.call("pause");
    const waiting = await sdk.submit([["trace", "started"]]);
    await sdk.call("release");
    await sdk.result(running);
    await expect
      .poll(async () => JSON.stringify(await http.expectOk("GET", `/tasks/${waiting}/why`)))
      .toContain("is paused");
    expect(await sdk.call("trace", waiting)).toEqual([]);
    await sdk.call("resume");
    await sdk.result(waiting);
    expect((await http.task(waiting)).history).toHaveLength(1);
  },

  async "concurrency can be raised and lowered"(sdk, http) {
    const ids: string[] = [];
    for (let count = 0; count < 5; count += 1) ids.push(await sdk.submit([["hold"]]));
    await sdk.call("setConcurrency", 3);
    await expect.poll(() => sdk.call("held")).toBe(3);
    await sdk.call("setConcurrency", 1);
    for (const pending of [1, 0]) {
      await sdk.call("release");
      await expect.poll(() => sdk.call("held")).toBe(1);
      const statuses = () => Promise.all(ids.map(async (id) => (await http.task(id)).status));
      await expect
        .poll(async () => (await statuses()).filter((status) => status === "pending"))
        .toHaveLength(pending);
    }
    await sdk.call("release");
    for (const id of ids) await sdk.result(id);
  },

  async "a fallback handler takes unknown types in its queue"(sdk, http) {
    const task = { type: "https://example.com/inbox", queue: `any-${sdk.type}`, data: { n: 1 } };
    await sdk.call("startFallback", task.queue);
    const { id } = await waitFor("the fallback handler is registered", () => http.submit(task));
    expect((await http.waitUntilFinished(id)).result).toEqual([task.type, task.data]);
  },

  async "a retry skips committed steps and repeats the code between them"(sdk) {
    const id = await sdk.submit([step("a"), ["trace", "between"], FAIL_ONCE, step("b")]);
    expect(await sdk.result(id)).toEqual(["a", "between", null, "b"]);
    expect(await sdk.call("trace", id)).toEqual(["a", "between", "between", "b"]);
    expect(await sdk.call("steps", id)).toMatchObject([
      { name: "a", kind: "run", status: "completed", value: "a", attempt: 1 },
      { name: "b", kind: "run", status: "completed", attempt: 2 },
    ]);
  },

  async "replay returns every kind of JSON value"(sdk) {
    const steps = VALUES.map((value, at): Instruction => [
      "step",
      `${at}`,
      ["once", ["value", value]],
    ]);
    const id = await sdk.submit([["parallel", steps], FAIL_ONCE]);
    expect(await sdk.result(id)).toEqual([VALUES, null]);
  },

  async "steps are matched by name when their order changes"(sdk) {
    const id = await sdk.submit([["once", step("b")], FAIL_ONCE, step("a"), step("b")]);
    expect(await sdk.result(id)).toEqual([null, null, "a", "b"]);
    expect(await sdk.call("trace", id)).toEqual(["b", "a"]);
  },

  async "waiting inside a step is a final error"(sdk) {
    const id = await sdk.submit([["step", "outer", ["sleep", "nap", 1]]]);
    await expect(sdk.result(id)).rejects.toThrow(/outer/);
    expect(await sdk.call("get", id)).toMatchObject({ status: "dead", attempts: 1 });
  },

  async "a sleep until a past time returns immediately"(sdk) {
    expect(await sdk.result(await sdk.submit([["sleep", "overdue", -1.5]]))).toEqual([null]);
  },

  async "sleeping and snoozing use no attempt"(sdk) {
    const id = await sdk.submit(
      [["trace", "run"], ["once", ["snooze", 20]], ["sleep", "nap", 20], ["context"]],
      { maxAttempts: 1 },
    );
    expect((await sdk.result(id)).at(-1)).toMatchObject({ attempt: 1 });
    expect(await sdk.call("trace", id)).toEqual(["run", "run", "run"]);
  },

  async "a waiting task frees its slot, and keeps an early event"(sdk) {
    const id = await sdk.submit([
      ["event", "go"],
      ["event", "early"],
    ]);
    expect(await sdk.waitUntilAwaiting(id, "go")).toMatchObject({ status: "scheduled" });
    await sdk.result(await sdk.submit([]));
    await sdk.call("sendEvent", id, "early", VALUES);
    await sdk.call("sendEvent", id, "early", VALUES);
    await expect(sdk.call("sendEvent", id, "early", "second")).rejects.toMatchObject({
      code: "key_reused",
    });
    await sdk.call("sendEvent", id, "go", null);
    expect(await sdk.result(id)).toEqual([null, VALUES]);
    await expect(sdk.call("sendEvent", id, "new", 1)).rejects.toMatchObject({
      code: "already_ended",
    });
  },

  async "a late event does not undo a timeout"(sdk, http) {
    const id = await sdk.submit([
      ["event", "late", 20],
      ["event", "go", HOUR_MS],
    ]);
    await sdk.waitUntilAwaiting(id, "go");
    await http.call("POST", `/tasks/${id}/events/late`, 1);
    await sdk.call("sendEvent", id, "go", 2);
    expect(await sdk.result(id)).toEqual(["timed out", 2]);
  },

  async "a handler cannot swallow a suspension"(sdk) {
    const id = await sdk.submit([
      ["catch", ["event", "go"]],
      ["catch", step("ship")],
    ]);
    await sdk.waitUntilAwaiting(id, "go");
    expect(await sdk.call("trace", id)).toEqual([]);
    await sdk.call("sendEvent", id, "go", true);
    expect(await sdk.result(id)).toEqual([true, "ship"]);
  },

  async "a suspension lets parallel steps commit"(sdk) {
    const id = await sdk.submit([
      ["parallel", [step("a"), ["once", ["snooze", 1]], ["sleep", "nap", 1], step("b")]],
    ]);
    expect(await sdk.result(id)).toEqual([["a", null, null, "b"]]);
    expect(await sdk.call("trace", id)).toEqual(["a", "b"]);
  },

  async "a retried parent creates each child once, inside and outside steps"(sdk) {
    const id = await sdk.submit([
      ["step", "first", child(1)],
      child(2),
      ["submit", [], "named"],
      FAIL_ONCE,
    ]);
    const ids = (await sdk.result(id)).slice(0, 3);
    const children = await sdk.call<TaskJson[]>("list", { parent: id });
    expect(children.map((one) => one.id).sort()).toEqual(ids.sort());
  },

  async "a parent gets the counts and results of its children, which inherit its key"(sdk) {
    const id = await sdk.submit([["submit", [["context"]]], ["submit", [["die"]]], ["children"]], {
      concurrencyKey: "tenant",
      maxAttempts: 1,
    });
    const [first, second, children] = await sdk.result(id);
    expect(children).toMatchObject({
      total: 2,
      completed: 1,
      dead: 1,
      cancelled: 0,
      results: [
        { id: first, status: "completed", result: [{ concurrencyKey: "tenant" }] },
        { id: second, status: "dead" },
      ],
    });
  },

  async "each wait for children covers those submitted before it"(sdk) {
    const id = await sdk.submit([["children"], child(1), ["children"], child(2), ["children"]]);
    const [none, , one, , two] = await sdk.result(id);
    expect([none, one, two]).toMatchObject([
      { total: 0, results: [] },
      { total: 1, results: [{ result: [1] }] },
      { total: 2, results: [{ result: [1] }, { result: [2] }] },
    ]);
  },

  async "cancelling with descendants reaches a grandchild"(sdk) {
    const id = await sdk.submit([
      ["submit", [["submit", [["sleep", "long", HOUR_MS]]]]],
      ["children"],
      ["event", "never"],
    ]);
    await sdk.waitUntilAwaiting(id, "never");
    const [middle] = await sdk.call<TaskJson[]>("list", { parent: id });
    const [grandchild] = await sdk.result(middle?.id ?? "");
    await sdk.call("cancel", id, { descendants: true });
    await expect(sdk.result(String(grandchild))).rejects.toMatchObject({ code: "cancelled" });
  },

  async "retrying with dependents keeps the steps and the order"(sdk) {
    const pay = await sdk.submit([step("reserve"), ["once", ["die"]], ["event", "paid"]]);
    const ship = await sdk.submit([["results"]], { after: [pay] });
    await expect(sdk.result(ship)).rejects.toMatchObject({ code: "cancelled" });
    await sdk.call("retry", pay, { dependents: true });
    await sdk.waitUntilAwaiting(pay, "paid");
    expect(await sdk.call("get", ship)).toMatchObject({ status: "scheduled", waitsFor: [pay] });
    await sdk.call("sendEvent", pay, "paid", 5);
    expect(await sdk.result(ship)).toMatchObject([[{ id: pay, result: ["reserve", null, 5] }]]);
    expect(await sdk.call("trace", pay)).toEqual(["reserve"]);
  },

  async "a replayed error keeps its small properties"(sdk) {
    for (const ending of [["sleep", "nap", 1], FAIL_ONCE] as const) {
      const charge: Instruction = ["step", "charge", ["decline"]];
      const id = await sdk.submit([["recover", charge, step("release")], ending], {
        maxAttempts: 2,
      });
      expect(await sdk.result(id)).toEqual([402, null]);
      expect(await sdk.call("trace", id)).toEqual(["release"]);
    }
  },

  async "middleware edits a submission and sees how each run ends"(sdk) {
    const id = await sdk.submit([FAIL_ONCE, ["event", "go"], ["decline"]], { maxAttempts: 2 });
    await sdk.waitUntilAwaiting(id, "go");
    await sdk.call("sendEvent", id, "go", null);
    await expect(sdk.result(id)).rejects.toThrow(/declined/);
    expect(await sdk.call("runs", id)).toEqual([
      "failed on purpose",
      "suspended",
      "declined finally",
    ]);
    expect(await sdk.call("get", id)).toMatchObject({ metadata: { by: "middleware" } });
  },

  async "a watch delivers changes in order and resumes after one"(sdk) {
    const earlier = await sdk.submit([step("a")]);
    await sdk.result(earlier);
    // A fence is a log index, and so a position to watch from.
    const [start] = await sdk.call<{ fence: number }[]>("steps", earlier);
    const id = await sdk.submit([]);
    const changes = await sdk.call<{ eventId: string; status: string }[]>(
      "watch",
      id,
      String(start?.fence),
    );
    expect(changes.map(({ status }) => status)).toEqual(["pending", "running", "completed"]);
    expect(await sdk.call("watch", id, changes[0]?.eventId)).toEqual(changes.slice(1));
  },

  async "a queue can be limited, paused and resumed"(sdk) {
    const queue = sdk.type;
    await sdk.call("limit", queue, { concurrency: 2, weight: 3 });
    expect(await sdk.call("queue", "pause", queue)).toMatchObject({ name: queue, paused: true });
    const id = await sdk.submit([], { queue, priority: 9 });
    await sdk.result(await sdk.submit([]));
    expect(await sdk.call("get", id)).toMatchObject({ status: "pending" });
    await sdk.call("queue", "resume", queue);
    await sdk.result(id);
    expect(await sdk.call("queue", "get", queue)).toMatchObject({
      paused: false,
      concurrency: 2,
      weight: 3,
    });
  },

  async "a schedule submits its task until it is deleted"(sdk) {
    const name = sdk.type;
    await expect(sdk.call("putSchedule", name, "often", [])).rejects.toMatchObject({
      code: "invalid_field",
    });
    await sdk.call("putSchedule", name, "* * * * * *", [["value", 1]]);
    const get = () => sdk.call<{ lastTaskId: string | null }>("schedule", "get", name);
    const id = await waitFor(
      "the schedule has fired",
      async () => (await get()).lastTaskId ?? false,
    );
    await sdk.call("schedule", "delete", name);
    expect(await sdk.result(id)).toEqual([1]);
    await expect(get()).rejects.toMatchObject({ code: "not_found" });
  },

  async "a synced interval finishes at its limit, can still be run, and is deleted when stale"(
    sdk,
  ) {
    const [owner, name] = [sdk.type, `${sdk.type}:once`];
    const sync = (names: string[]) => sdk.call("syncSchedules", owner, names, [["value", 1]]);
    expect(await sync([name])).toEqual({ created: [name], updated: [], deleted: [] });
    const get = () => sdk.call<{ finished: boolean }>("schedule", "get", name);
    await waitFor("the schedule has finished", async () => (await get()).finished);
    expect(await sdk.result(await sdk.call<string>("runSchedule", name))).toEqual([1]);
    expect(await get()).toMatchObject({ owner, fired: 1, limit: 1, remaining: 0 });
    expect(await sync([])).toEqual({ created: [], updated: [], deleted: [name] });
  },
};

/** For handlers that can await several things at once. */
export const CONCURRENT_CASES: Cases = {
  async "a sleep that wins a race against the children also wins on replay"(sdk) {
    const id = await sdk.submit([
      ["submit", [["event", "go"]]],
      ["race", [["children"], ["sleep", "limit", 1]]],
      ["event", "end"],
    ]);
    await sdk.waitUntilAwaiting(id, "end");
    const [late] = await sdk.call<[TaskJson]>("list", { parent: id });
    await sdk.call("sendEvent", late.id, "go", 1);
    await sdk.result(late.id);
    await sdk.call("sendEvent", id, "end", 1);
    expect(await sdk.result(id)).toEqual([late.id, null, 1]);
  },
};
