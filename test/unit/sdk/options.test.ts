// Options that would otherwise be dropped silently.
import { expect, test } from "vitest";
import { defineTasks, task } from "../../../src/contract/task-types/index.js";
import { lanesOf, resolveOptions } from "../../../src/sdk/worker/worker-options.js";

const resolve = (options: object) =>
  resolveOptions({ nodes: "127.0.0.1:1", handlers: { a: () => 1 }, ...options });

test.each([
  ["did you mean maxAttempts?", () => task({ attempts: 3 } as object)],
  ["did you mean timeoutMs?", () => task({ timeout: 3 } as object)],
  ["did you mean queues?", () => resolve({ queue: "mail" })],
  ["did you mean types?", () => lanesOf({ type: {} } as object, ["a"], [])],
  ["queues is empty", () => resolve({ queues: [] })],
  ["in task()", () => defineTasks({ a: { attempts: 1 } as never })],
  ["tasks.a: maxAttempts must be", () => resolve({ tasks: { a: task({ maxAttempts: -1 }) } })],
])("rejects with: %s", (message, call) => {
  expect(call).toThrow(message);
});

test("reads strings from the environment", () => {
  expect(resolve({ labels: "gpu" }).labels).toEqual(["gpu"]);
  expect(lanesOf("5" as never, ["a"], [])).toMatchObject([{ slots: 5 }]);
});
