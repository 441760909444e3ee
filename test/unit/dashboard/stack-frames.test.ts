import { expect, test } from "vitest";
import { foldStack } from "../../../src/dashboard/components/stack-frames.js";

test("a JavaScript stack keeps the frames of the application and its other libraries", () => {
  const own = [
    "    at post (/app/node_modules/stripe/index.js:1:1)",
    "    at pay (/app/taskmesh/pay.js:2:1)",
  ];
  const stack = [
    "Error: declined",
    ...own,
    "    at run (/app/node_modules/taskmesh/dist/a.js:1:1)",
    "    at process.tick (node:internal/process/task_queues:95:5)",
  ];

  expect(foldStack(stack.join("\n"), "CardError: declined")).toEqual({
    text: own.join("\n"),
    folded: 2,
  });
});

test("a Python frame is folded with its source lines", () => {
  const own = '  File "/app/pay.py", line 2, in pay\n    raise CardError(reason)';
  const sdk =
    '  File "/env/site-packages/taskmesh/worker/run.py", line 1, in run\n    call()\n    ^^^^^^';

  expect(foldStack(`${sdk}\n${own}\npay.CardError: declined\n`, "CardError: declined")).toEqual({
    text: own,
    folded: 1,
  });
});
