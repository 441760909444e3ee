// Values and options that would otherwise be dropped silently.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { task } from "../../../src/contract/task-types/index.js";
import { serializeTaskData } from "../../../src/rpc/calls/submission.js";
import {
  lanesOf,
  resolveOptions,
  type WorkerOptions,
} from "../../../src/sdk/worker/worker-options.js";

let warnings: unknown[];
beforeEach(() => {
  warnings = [];
  vi.spyOn(process, "emitWarning").mockImplementation((message) => void warnings.push(message));
});
afterEach(() => void vi.restoreAllMocks());

test.each<[string, unknown]>([
  ["data.users[1].tags (Set)", { users: [{}, { tags: new Set([1]) }] }],
  ["data (Map)", new Map()],
  ["data.total (NaN)", { total: NaN }],
  ["data[0] (undefined)", [undefined]],
  ["data.at (Invalid Date)", { at: new Date(NaN) }],
  ["data.user (Promise)", { user: Promise.resolve() }],
  ["data.cause (Error)", { cause: new TypeError("no") }],
  ["data.done (function)", { done: () => 1 }],
])("warns once about %s", async (loss, data) => {
  await serializeTaskData("lossy", data, undefined);
  await serializeTaskData("lossy", data, undefined);

  expect(warnings).toEqual([expect.stringContaining(loss)]);
});

test("does not warn about values that serialize without loss", async () => {
  class Order {
    readonly id = 1;
  }

  await serializeTaskData(
    "plain",
    [new Date(), new Order(), Buffer.from("a"), { omitted: undefined }, Object.create(null)],
    undefined,
  );

  expect(warnings).toEqual([]);
});

test("warns about unknown options, and reads strings from the environment", () => {
  const options: unknown = { nodes: "127.0.0.1:1", queue: "mail", labels: "gpu" };
  task({ attempts: 3 } as object);

  expect(resolveOptions(options as WorkerOptions).labels).toEqual(["gpu"]);
  expect(lanesOf("5" as never, ["a"], [])).toMatchObject([{ slots: 5 }]);
  expect(warnings).toEqual([
    expect.stringContaining('"attempts"'),
    expect.stringContaining('"queue"'),
  ]);
});
