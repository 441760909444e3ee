// The shop's task types in Node.js.
import { defineTasks, task } from "taskmesh/client";

const untilItWorks = { maxAttempts: 1_000, backoff: { type: "fixed", delayMs: 3_000 } };

export const tasks = defineTasks({
  email: task(),
  remind: task(),
  webhook: task({ maxAttempts: 5, backoff: { type: "fixed", delayMs: 3_600_000 } }),
  invoice: task(),
  export: task({ queue: "js-exports" }),
  summary: task(),
  post: task({ queue: "js-ledger", ...untilItWorks }),
  order: task(),
  trip: task(untilItWorks),
  subscription: task(),
  trial: task(),
  resize: task({ queue: "js-paused" }),
  album: task(),
  avatar: task(),
});
