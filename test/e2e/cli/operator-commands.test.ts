// Tests `cancel`, `retry`, `dead-letters`, `raft-log` and `transfer` as child processes.
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { buildCli, cli, type ProcessResult } from "../../support/built-cli.js";
import { type RecordedRequest, FakeGateway } from "../../support/cli/fake-gateway.js";

const deadLetter = {
  ...{ id: "01DEAD", type: "mail", queue: "default", status: "dead", reason: "timed_out" },
  ...{ attempts: 3, maxAttempts: 3, finishedAt: "2026-01-01T00:00:00.000Z" },
  error: { name: "timeout", message: "it took\ntoo long" },
};
const page = { deadLetters: [deadLetter], nextCursor: "abc" };
const transferred = { leader: { id: "n2", term: 7 } };

const assignment = {
  kind: "assign",
  taskId: "01TASK",
  worker: "n1",
  fence: 6,
  type: "a\u001b[2J\nb",
};
const raftLog = {
  ...{ nodeId: "n2", term: 3, firstIndex: 4, lastIndex: 9, commitIndex: 5, truncated: true },
  entries: [
    { index: 5, term: 2, committed: true, commands: [], omitted: 0, hidden: true },
    { index: 6, term: 3, committed: false, commands: [assignment], omitted: 7, hidden: false },
  ],
};

/** A search whose first page has a cursor but no matches. */
function tasksPage(line: string) {
  const isFirst = !line.includes("cursor");
  return { tasks: isFirst ? [] : [deadLetter], nextCursor: isFirst ? "abc" : null, searched: 100 };
}

function groupsPage(line: string) {
  const group = { id: "g1", type: "mail", count: 2, lastTaskId: "01DEAD", error: deadLetter.error };
  const [diedAt, nextCursor] = line.includes("cursor") ? ["2025", null] : ["2026", "abc"];
  return { groups: [{ ...group, firstDiedAt: diedAt, lastDiedAt: diedAt }], nextCursor };
}

/** The first call to a route reports more matches, and the second reports none. */
function respond(line: string, requests: readonly RecordedRequest[]): readonly [number, unknown] {
  const isFirst = requests.filter((one) => one.line === line).length === 1;
  if (line.startsWith("GET /dead-letters/groups")) return [200, groupsPage(line)];
  if (line.startsWith("GET /tasks?")) return [200, tasksPage(line)];
  if (line === "POST /tasks/actions") {
    return [200, { count: 2, nextCursor: isFirst ? "abc" : null }];
  }
  if (line.startsWith("GET /dead-letters")) return [200, page];
  if (line === "POST /dead-letters/retry") {
    return [
      200,
      isFirst ? { ids: ["a", "b"], more: true, nextCursor: "abc" } : { ids: ["c"], more: false },
    ];
  }
  if (line === "DELETE /dead-letters") return [200, { ids: ["a"], more: false }];
  if (line === "DELETE /tasks/01TASK") return [200, { id: "01TASK", status: "cancelled" }];
  if (line === "POST /tasks/01TASK/retry") return [200, { id: "01TASK", status: "pending" }];
  if (line === "POST /cluster/compact") {
    const members = [
      { id: "n1", done: true },
      { id: "n2", done: false, reason: "no response" },
    ];
    return [200, { done: false, index: 9, members, redisRewritten: true }];
  }
  if (line === "GET /cluster/nodes/n2/log?from=5&limit=20") return [200, raftLog];
  if (line === "POST /cluster/transfer") return [200, transferred];
  return [409, { title: "Conflict", detail: "it has ended", code: "already_ended" }];
}

let gateway: FakeGateway;
beforeAll(async () => {
  buildCli();
  gateway = await FakeGateway.start(respond);
}, 120_000);
afterAll(() => gateway.close());
beforeEach(() => void gateway.requests.splice(0));

const run = (...args: string[]): Promise<ProcessResult> => cli([...args, "--url", gateway.url]);

describe("taskmesh cancel and retry", () => {
  test("print the task's new status", async () => {
    expect(await run("cancel", "01TASK")).toEqual({
      ...{ code: 0, stdout: "01TASK is cancelled\n", stderr: "" },
    });
    expect((await run("retry", "01TASK")).stdout).toBe("01TASK is pending\n");
    const json = await run("retry", "01TASK", "--json");
    expect(JSON.parse(json.stdout)).toEqual({ id: "01TASK", status: "pending" });
  });

  test("report a rejection in one line", async () => {
    expect(await run("cancel", "01ENDED")).toEqual({
      ...{ code: 1, stdout: "" },
      stderr: "taskmesh: Conflict: it has ended [already_ended] (409)\n",
    });
  });
});

test("taskmesh compact fails and names the members that are not done", async () => {
  expect(await run("compact")).toEqual({
    code: 1,
    stdout: "n1: done\nn2: no response\nRedis: append-only file rewritten\n",
    stderr: "taskmesh: n2 may still hold deleted tasks: fix the cause and retry\n",
  });
});

test("taskmesh raft-log escapes control characters and reports what it leaves out", async () => {
  expect((await run("raft-log", "n2", "--from", "5")).stdout).toMatchInlineSnapshot(`
    "n2 in term 3: entries 4 to 9, committed up to 5
    INDEX  TERM  COMMITTED  COMMAND   TASK    DETAILS
    5      2     yes        (hidden)
    6      3     no         assign    01TASK  worker n1, fence 6, type a\\u001b[2J b
    6      3     no         (7 more)
    entries up to 3 are compacted into a snapshot
    hidden commands require the read role for all queues
    up to 1000 commands of one entry: --from 6 --limit 1
    the entries are large, so fewer are shown; select others with --from
    more: --from 7
    "
  `);
  expect(JSON.parse((await run("raft-log", "n2", "--from", "5", "--json")).stdout)).toEqual(
    raftLog,
  );
});

describe("taskmesh transfer", () => {
  test("prints the new leader and accepts an optional target", async () => {
    expect((await run("transfer")).stdout).toBe("n2 is the leader in term 7\n");
    expect(JSON.parse((await run("transfer", "n2", "--json")).stdout)).toEqual(transferred);
    expect(gateway.requests.map(({ body }) => body)).toEqual([undefined, { to: "n2" }]);
  });
});

describe("taskmesh dead-letters", () => {
  test("lists matching tasks with their reasons", async () => {
    const { stdout } = await run("dead-letters", "--queue", "default", "--limit", "5");

    expect(stdout).toBe(
      "ID      TYPE  QUEUE    REASON     ATTEMPTS  DIED                      ERROR\n" +
        "01DEAD  mail  default  timed_out  3/3       2026-01-01T00:00:00.000Z  it took too long\n" +
        "more: --cursor abc\n",
    );
    expect(gateway.requests[0]?.line).toBe("GET /dead-letters?queue=default&limit=5");
    const json = await run("dead-letters", "list", "--json");
    expect(JSON.parse(json.stdout)).toEqual(page);
  });

  test("retries dead tasks with their dependents as a bulk action", async () => {
    await run("dead-letters", "retry", "--queue", "mail", "--all", "--dependents");

    const body = { action: "retry", dependents: true, filter: { status: "dead", queue: "mail" } };
    expect(gateway.requests.map((one) => one.body)).toEqual([body, { ...body, cursor: "abc" }]);
  });

  test("retries matching tasks, and every page with --all", async () => {
    const firstPage = await run("dead-letters", "retry", "--type", "mail", "--limit", "2");
    expect(firstPage.stdout).toBe(
      "2 retried\nmore tasks match: run the command again, or use --all\n",
    );
    expect(gateway.requests[0]?.body).toEqual({ type: "mail", limit: 2 });

    gateway.requests.splice(0);
    const all = await run("dead-letters", "retry", "--all", "--json");
    expect(JSON.parse(all.stdout)).toEqual({ retried: 3, ids: ["a", "b", "c"], more: false });
  });

  test("--all follows the cursor past a page of skipped tasks", async () => {
    const customGateway = await FakeGateway.start((_, requests) =>
      requests.length === 1
        ? [200, { ids: [], more: true, nextCursor: "abc" }]
        : [200, { ids: ["a"], more: false, nextCursor: null }],
    );
    onTestFinished(() => customGateway.close());

    const { stdout } = await cli(["dead-letters", "retry", "--all", "--url", customGateway.url]);

    expect(stdout).toBe("1 retried\n");
    expect(customGateway.requests.map(({ body }) => body)).toEqual([
      { limit: 1_000 },
      { limit: 1_000, cursor: "abc" },
    ]);
  });

  test("drops tasks by ID", async () => {
    const { stdout } = await run("dead-letters", "drop", "--ids", "a,b");

    expect(stdout).toBe("1 dropped\n");
    expect(gateway.requests).toEqual([{ line: "DELETE /dead-letters", body: { ids: ["a", "b"] } }]);
  });

  test.each([
    [["drop"], "select tasks with --ids"],
    [["retry", "--ids", "a", "--all"], "--ids cannot be combined"],
    [["retry", "--all", "--limit", "3"], "use --limit or --all, not both"],
    [["drop", "--cursor", "x", "--all"], "--cursor applies only to list"],
    [["list", "--all"], "--ids and --all apply only to retry and drop"],
    [
      ["burn"],
      "'burn' is invalid for argument 'action'. Allowed choices are list, groups, retry, drop",
    ],
    [["drop", "--limit", "0"], "--limit 0: expected an integer from 1 to 1000"],
  ])("%j sends nothing and reports the error", async (args, message) => {
    const { code, stdout, stderr } = await run("dead-letters", ...args);

    expect([code, stdout]).toEqual([2, ""]);
    expect(stderr).toContain(`taskmesh: `);
    expect(stderr).toContain(message);
    expect(stderr.trimEnd().split("\n")).toHaveLength(1);
    expect(gateway.requests).toEqual([]);
  });
});

describe("taskmesh tasks", () => {
  test("continues a search until it has enough matches or reaches the end", async () => {
    const found = await run("tasks", "--search", "needle", "--worker", "n1", "--oldest", "--json");

    const { tasks, searched } = JSON.parse(found.stdout) as { tasks: object[]; searched: number };
    expect([tasks.length, searched]).toEqual([1, 200]);
    expect(gateway.requests.map(({ line }) => line)).toEqual([
      "GET /tasks?worker=n1&q=needle&order=oldest&limit=50",
      "GET /tasks?worker=n1&q=needle&order=oldest&limit=50&cursor=abc",
    ]);
  });

  test("reports how many tasks an action would change, and changes them with --yes", async () => {
    const preview = await run("tasks", "cancel", "--queue", "mail");
    expect(preview.stdout).toBe("4 would be cancelled: add --yes to confirm\n");
    expect(gateway.requests[0]?.body).toEqual({
      ...{ action: "cancel", filter: { queue: "mail" }, dryRun: true },
    });

    gateway.requests.splice(0);
    expect((await run("tasks", "cancel", "--queue", "mail", "--yes")).stdout).toBe("4 cancelled\n");
    expect(gateway.requests.map(({ body }) => body)).toMatchObject([
      { dryRun: false },
      { dryRun: false, cursor: "abc" },
    ]);
  });

  test.each([
    [["retry"], "select tasks with --ids, a filter"],
    [["--yes"], "--ids, --all, --preview and --yes apply only to retry, cancel, delete and drop"],
    [["drop", "--limit", "3", "--type", "mail"], "--limit and --oldest apply only to list"],
    [["--from", "yesterday"], "--from yesterday: it"],
  ])("%j sends nothing and reports the error", async (args, message) => {
    const { code, stderr } = await run("tasks", ...args);

    expect(code).toBe(2);
    expect(stderr).toContain(message);
    expect(gateway.requests).toEqual([]);
  });
});

test("taskmesh dead-letters groups sums a group's counts across pages", async () => {
  const { stdout } = await run("dead-letters", "groups", "--type", "mail");

  expect(stdout).toBe(
    "COUNT  TYPE  LAST DIED  GROUP  ERROR\n4      mail  2026       g1     it took too long\n",
  );
});

test("taskmesh dead-letters groups labels a group with what its pages have in common", async () => {
  const customGateway = await FakeGateway.start((line) => {
    const { groups, nextCursor } = groupsPage(line);
    const error = { name: "Error", message: nextCursor === null ? "HTTP 401" : "HTTP 503" };
    return [200, { groups: [{ ...groups[0], error }], nextCursor }];
  });
  onTestFinished(() => customGateway.close());

  expect((await cli(["dead-letters", "groups", "--url", customGateway.url])).stdout).toContain(
    "HTTP #\n",
  );
});

test("output fits an 80-column terminal", async () => {
  const { stdout } = await cli(["dead-letters", "--url", gateway.url], { COLUMNS: "80" });

  for (const line of stdout.split("\n")) expect(line.length).toBeLessThanOrEqual(80);
});

test("taskmesh tasks aligns a Japanese type name", async () => {
  const tasks = [{ ...deadLetter, type: "メール送信" }, deadLetter];
  const customGateway = await FakeGateway.start(() => [200, { tasks }]);
  onTestFinished(() => customGateway.close());

  const { stdout } = await cli(["tasks", "--url", customGateway.url]);

  expect(stdout).toContain("01DEAD  メール送信  dead");
  expect(stdout).toContain("01DEAD  mail        dead");
});
