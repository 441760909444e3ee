// Options that would otherwise be dropped silently.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { task } from "../../../src/contract/task-types/index.js";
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
