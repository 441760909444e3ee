// Prints the statements with which the SDK writes outbox rows, one on each line. Its argument is the SDK's format.
import { defineTasks, task } from "taskmesh/client";
import { createOutbox } from "taskmesh/outbox";

const DAY_MS = 86_400_000;
const formatVersion = Number(process.argv[2]);
const transaction = {
  query: (/** @type {string} */ text, /** @type {string[]} */ values) =>
    Promise.resolve(console.log(JSON.stringify({ text, values }))),
};
const outbox = createOutbox({
  tasks: defineTasks({ welcome: task({ queue: "paused", maxAttempts: 6 }) }),
});
const submit = (/** @type {object} */ options) =>
  outbox.submit(transaction, "process", { text: "Zoë 注文 🧾" }, { queue: "paused", ...options });

await outbox.submit(transaction, "welcome", { email: "ada@example.com" });
const first = await submit({
  priority: "high",
  maxAttempts: 4,
  backoff: { type: "fixed", delayMs: 2_500, jitter: 0.5 },
  timeoutMs: 9_000,
  deadlineMs: 5 * DAY_MS,
  requires: ["gpu"],
  idempotencyKey: "typescript-request",
  concurrencyKey: "acme",
  retention: { completedMs: DAY_MS, deadMs: 2 * DAY_MS },
  metadata: { region: "eu" },
  traceparent: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
  tracestate: "vendor=1",
});
await submit({ after: [first], onDependencyFailure: "run" });
await submit({ delayMs: 2 * DAY_MS, uniqueKey: "typescript-user", keyScope: "queue" });
await submit({ runAt: new Date(Date.now() + 3 * DAY_MS) });
await submit({ debounce: { key: "typescript-page", delayMs: DAY_MS, maxDelayMs: 4 * DAY_MS } });
if (formatVersion >= 9) await submit({ uses: { llm: 900 }, onDead: "process" });
