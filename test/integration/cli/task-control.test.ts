// Tests the CLI's options for keys, debouncing, edits, deletion and retention.
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { parseDurationMs, formatExactDuration } from "../../../src/contract/input/duration.js";
import { buildCli, cli, type ProcessResult } from "../../support/built-cli.js";
import { FakeGateway } from "../../support/cli/fake-gateway.js";

const debounce = { key: "doc", delayMs: 2_000, maxDelayMs: 90_000 };
const task = { id: "01TASK", status: "scheduled", debounce, retention: { completedMs: 0 } };
const retention = { completedMs: 3_600_000, deadCount: 0 };
const RESPONSES: Readonly<Record<string, object>> = {
  "POST /tasks": { ...task, differs: ["type", "data"] },
  "POST /tasks/actions": { count: 2, nextCursor: null },
  "PATCH /queues/mail": { name: "mail", retention },
};

let gateway: FakeGateway;
beforeAll(async () => {
  buildCli();
  gateway = await FakeGateway.start((line) => [200, RESPONSES[line] ?? task]);
}, 120_000);
afterAll(() => gateway.close());
beforeEach(() => void gateway.requests.splice(0));

const run = (line: string): Promise<ProcessResult> =>
  cli([...line.split(" "), "--url", gateway.url]);
const requests = () => gateway.requests.map(({ line, body }) => [line, body]);

test("submit sends the options, prints them, and warns on standard error", async () => {
  const { stdout, stderr } = await run(
    "submit reindex --key-scope type --keep-completed 0 --keep-dead 1s " +
      "--debounce doc --debounce-delay 2s --debounce-max-delay 90s",
  );

  const options = { keyScope: "type", debounce, retention: { completedMs: 0, deadMs: 1_000 } };
  expect(requests()).toEqual([["POST /tasks", { type: "reindex", ...options }]]);
  expect(stdout).toContain("doc (2s after the latest submission, at most 1m30s after the first)");
  expect(stdout).toMatch(/^retention +completed: 0s$/m);
  expect(stderr).toBe(
    "taskmesh: warning: the key returned an existing task, which differs in type and data\n",
  );
});

test("edit sends only the given fields, including null and zero", async () => {
  await run("edit 01TASK --data null --delay 0");

  expect(requests()).toEqual([["PATCH /tasks/01TASK", { data: null, delayMs: 0 }]]);
});

test.each([
  "False",
  "None",
  "TRUE",
  "{cents: 500}",
  "{'a': 1}",
  "[1,]",
  "007",
  "1,000",
  "'yes'",
  "",
])("the mistyped JSON %j is not sent as a string", async (text) => {
  const commands = [
    ["send-event", "01TASK", "approval"],
    ["edit", "01TASK", "--data"],
    ["submit", "ship"],
  ];

  const results = await Promise.all(
    commands.map((args) => cli([...args, text, "--url", gateway.url])),
  );

  for (const { stderr } of results) expect(stderr).toContain("quote it as a JSON string");
  expect(requests()).toEqual([]);
});

test("plain words are sent as a string", async () => {
  await run("edit 01TASK --data falsehood");

  expect(requests()).toEqual([["PATCH /tasks/01TASK", { data: "falsehood" }]]);
});

test("delete removes one task, and tasks delete removes those with a key", async () => {
  const one = await run("delete 01TASK");
  const many = await run("tasks delete --unique-key u --debounce-key d --idempotency-key i --yes");

  expect([one.stdout, many.stdout]).toEqual(["01TASK is deleted\n", "2 deleted\n"]);
  const filter = { uniqueKey: "u", debounceKey: "d", idempotencyKey: "i" };
  expect(requests()).toEqual([
    ["POST /tasks/01TASK/delete", undefined],
    ["POST /tasks/actions", { action: "delete", filter, dryRun: false }],
  ]);
});

test("queue set changes, keeps or clears the retention", async () => {
  const { stdout } = await run("queue set mail --keep-completed 1h --keep-dead-count 0");
  await run("queue set mail --weight 2");
  await run("queue set mail --clear-retention");

  expect(stdout).toContain("mail keeps completed: 1h; dead or cancelled: at most 0\n");
  const bodies = gateway.requests.flatMap(({ body }) => body ?? []);
  expect(bodies).toEqual([{ retention }, { weight: 2 }, { retention: null }]);
});

test("queue update sends only its options", async () => {
  await run("queue update mail --key-concurrency 2 --worker-wait 10m --clear rate key-rate");

  expect(requests().at(-1)).toEqual([
    "PATCH /queues/mail",
    { rate: null, perKey: { concurrency: 2, rate: null }, workerWaitMs: 600_000 },
  ]);
});

test.each([
  ["submit reindex --debounce doc", "needs both --debounce and --debounce-delay"],
  ["edit 01TASK", "specify --data, --priority, --delay or --run-at"],
  ["tasks delete --yes", "select tasks with --ids, a filter"],
  ["queue set mail --clear-retention --keep-dead 0", "cannot be combined with a --keep option"],
])("%s sends nothing and explains why", async (line, message) => {
  const { code, stderr } = await run(line);

  expect([code, gateway.requests]).toEqual([2, []]);
  expect(stderr).toContain(message);
});

test.each([0, 1, 60_000, 90_061_001, 365 * 86_400_000])("%d ms is printed exactly", (ms) => {
  expect(parseDurationMs(formatExactDuration(ms))).toBe(ms);
});
