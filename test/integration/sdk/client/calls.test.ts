// Tests what a client sends, how it batches calls and how it handles unresponsive nodes, against fake nodes.
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { MINIMUM_VERSION } from "../../../../src/contract/input/mesh-versions.js";
import { z } from "zod";
import {
  type Client,
  connect,
  type ConnectOptions,
  createClient,
  defineTasks,
  task,
} from "../../../../src/sdk/client/index.js";
import { MAX_CALLS_IN_FLIGHT } from "../../../../src/rpc/calls/batcher.js";
import { MAX_OPEN_CALLS, MAX_SUBMIT_BATCH } from "../../../../src/sdk/client/fixed-limits.js";
import type { Task } from "../../../../src/gen/mesh/v1/task.js";
import { SubmitTasksRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { FakeNode } from "../../../support/gateway/fake-node.js";

const baseProblem = { field: "", httpStatus: 422, retryAfterMs: 0, logTimeMs: 0 };

let nodes: readonly FakeNode[];
let client: Client;

function elect(leader: FakeNode, term = leader.term + 1): void {
  for (const node of nodes) {
    node.leader = leader;
    node.term = term;
    node.behaviour = node === leader ? "answer" : "not_leader";
  }
}

const nodeAt = (index: number): FakeNode => {
  const node = nodes[index];
  if (node === undefined) throw new Error(`there is no node ${index}`);
  return node;
};
/** Returns the number of submissions in each call that reached the mesh. */
const callSizes = () =>
  nodes.flatMap(({ submissions }) => submissions.map((call) => call.items.length));

/** A call that times out while it is still connecting is reported as not accepted. */
async function connectToLeader(): Promise<void> {
  await expect(client.cancel("unknown")).rejects.toMatchObject({ code: "not_found" });
}

async function startNodes(): Promise<void> {
  const tasks = new Map<string, Task>();
  const operations = new Map<string, Task>();
  nodes = ["n1", "n2", "n3"].map((id) => new FakeNode(id, tasks, operations));
  await Promise.all(nodes.map((node) => node.start()));
  for (const node of nodes) node.members = nodes;
  elect(nodeAt(0));
}

beforeEach(async () => {
  await startNodes();
  client = await connect({ nodes: nodeAt(1).address });
});
afterEach(async () => {
  await client.close();
  for (const node of nodes) node.kill();
});

describe("connecting", () => {
  test("needs one address: the leader is found from any node", async () => {
    const { id } = await client.submit("email", { to: "a@b.c" });

    expect(nodeAt(0).submissions).toHaveLength(1);
    expect(nodeAt(0).tasks.get(id)?.data).toBe('{"to":"a@b.c"}');
  });

  test("uses reachable nodes if the leader is unreachable", async () => {
    for (const node of nodes) {
      // As with port forwarding, the nodes reach each other and forward calls to the leader.
      node.leader = { id: "n9", address: "127.0.0.1:1" };
      node.members = [node.leader];
      node.behaviour = "answer";
      node.term += 1;
    }
    const remoteClient = await connect({ nodes: nodeAt(2).address });

    const { created } = await remoteClient.submit("note", 1);

    expect(created).toBe(true);
    expect(nodeAt(2).submissions).toHaveLength(1);
    await remoteClient.close();
  });

  test("reports the addresses that it tried and what to check", async () => {
    const connecting = connect({ nodes: "127.0.0.1:1", timeoutMs: 300 });

    await expect(connecting).rejects.toMatchObject({ name: "UnavailableError", code: "no_node" });
    await expect(connecting).rejects.toThrow(
      /\(tried .+:\d+\); if the mesh uses TLS, set the tls option; check that a node is running[^;]*$/,
    );
  });

  test("queries the gateway again if all known nodes are down", async () => {
    const gateway = createServer((_request, response) => {
      const members = nodes.map(({ id, address }) => ({ id, address }));
      response.end(JSON.stringify({ members }));
    });
    await new Promise<void>((resolve) => gateway.listen(0, "127.0.0.1", resolve));
    const { port } = gateway.address() as AddressInfo;
    const remoteClient = await connect({ gateway: `http://127.0.0.1:${port}` });
    await remoteClient.submit("note", 1);

    for (const node of nodes) node.kill();
    await startNodes();

    expect((await remoteClient.submit("note", 2)).created).toBe(true);
    await remoteClient.close();
    gateway.close();
  });

  test.each([
    ["nodes", { nodes: "localhost:1", gateway: "http://localhost:1" }],
    ["gateway", { gateway: "localhost:5000" }],
    ["registry.url", { registry: "localhost:6379" }],
    ["registry", { registry: { mesh: "mine" } }],
    ["token", { nodes: "localhost:1", token: "two words" }],
    ["password", { nodes: "localhost:1", password: "secret" }],
    ["options", null],
  ])("rejects invalid options and names the field: %s", async (field, options) => {
    const connecting = connect(options as ConnectOptions);

    await expect(connecting).rejects.toMatchObject({ code: "invalid_field", field });
  });

  test.each([null, [], "localhost", "http://localhost:50051", ["a:1", 2]])(
    "rejects %j as nodes",
    async (value) => {
      const connecting = connect({ nodes: value as string });

      await expect(connecting).rejects.toMatchObject({ code: "invalid_field", field: "nodes" });
    },
  );
});

describe("a mesh that is down", () => {
  const NOTE = { type: "note", data: 1 };
  const SHORT_TIMEOUT = { timeoutMs: 150 };
  const lazyClient = (options: ConnectOptions): Client => {
    const created = createClient(options);
    onTestFinished(() => created.close());
    return created;
  };
  const notAccepted = (code?: string): unknown =>
    expect.objectContaining({
      message: expect.stringMatching(/^(?!.*may or may not).*not accepted/) as unknown,
      ...(code === undefined ? {} : { code }),
    });

  test("does not prevent creating a client, which connects once the mesh is up", async () => {
    const { address, port } = nodeAt(0);
    for (const node of nodes) node.kill();
    const earlyClient = lazyClient({ nodes: address, timeoutMs: 30_000 });

    const submit = (type: string, call = {}) => earlyClient.submit(type, 1, {}, call);
    const [shortCall, longCall] = [submit("late", SHORT_TIMEOUT), submit("patient")];
    await expect(shortCall).rejects.toEqual(notAccepted("no_node"));
    const leader = new FakeNode("n1", new Map(), new Map());
    nodes = [leader];
    leader.members = nodes;
    elect(leader);
    await leader.start(port);

    expect((await longCall).created).toBe(true);
    expect([...leader.tasks.values()].map(({ type }) => type)).toEqual(["patient"]);
  });

  test.each(["from the start", "later"])("if it is down %s, no write is accepted", async (when) => {
    const caller = lazyClient({
      nodes: nodeAt(0).address,
      timeoutMs: when === "later" ? 2_000 : 300,
    });
    if (when === "later") await caller.submit("note", 1);
    for (const node of nodes) node.kill();
    // A read fails only once the client has seen the connections close.
    await expect(caller.get("id", SHORT_TIMEOUT)).rejects.toMatchObject({
      name: "UnavailableError",
    });

    const failures = await Promise.all(
      [{}, SHORT_TIMEOUT].flatMap((call) => [
        caller.submit("note", 1, {}, call).catch((error: unknown) => error),
        caller.submit("note", 1, { concurrencyKey: "k" }, call).catch((error: unknown) => error),
        caller.submitMany([NOTE], call).then(([outcome]) => outcome?.error),
        caller.cancel("id", call).catch((error: unknown) => error),
        caller.queues.pause("mail", call).catch((error: unknown) => error),
      ]),
    );

    expect(failures).toEqual(failures.map(() => notAccepted()));
  });

  test("without a leader, a submission is not accepted", async () => {
    for (const node of nodes) node.behaviour = "no_leader";
    const caller = lazyClient({ nodes: nodeAt(0).address, timeoutMs: 2_000 });

    await expect(caller.submit("note", 1)).rejects.toEqual(notAccepted("no_leader"));
  });

  test("the error reports a failed gateway lookup", async () => {
    const gateway = createServer((_request, response) => response.writeHead(502).end());
    await new Promise<void>((resolve) => gateway.listen(0, "127.0.0.1", resolve));
    onTestFinished(() => void gateway.close());
    const url = `http://127.0.0.1:${(gateway.address() as AddressInfo).port}`;
    const caller = lazyClient({ gateway: url, timeoutMs: 500 });

    await expect
      .poll(() => caller.submit("note", 1).catch(String), { timeout: 30_000 })
      .toMatch(/not accepted.*returned status 502/);
  });

  test("invalid options are reported at creation or by every call", async () => {
    expect(() => createClient({ nodes: "localhost" })).toThrow(/nodes must be host:port/);
    const caller = lazyClient({ nodes: nodeAt(0).address, token: "two words" });
    const invalid = { code: "invalid_field", field: "token" };

    await expect(caller.submit("note", 1)).rejects.toMatchObject(invalid);
    await expect(caller.get("id")).rejects.toMatchObject(invalid);
  });
});

describe("concurrent submissions", () => {
  test("are batched without added delay", async () => {
    const handles = await Promise.all(
      Array.from({ length: 500 }, (_, index) => client.submit("note", index)),
    );

    expect(new Set(handles.map(({ id }) => id)).size).toBe(500);
    // The initial credit allows 127 submissions per call.
    expect(callSizes().length).toBeLessThanOrEqual(4);
  });

  test("are rejected individually", async () => {
    const message = 'no active worker handles type "emial"; did you mean "email"?';
    nodeAt(0).rejectionOfType.set("emial", {
      ...baseProblem,
      ...{ code: "unknown_type", message, field: "type" },
    });

    const [good, bad] = await client.submitMany([
      { type: "email", data: 1 },
      { type: "emial", data: 1 },
    ]);

    expect(good?.handle?.created).toBe(true);
    expect(bad?.error).toMatchObject({ name: "RefusedError", code: "unknown_type", field: "type" });
    expect(bad?.error?.message).toBe(message);
  });

  test("keep the outcomes that were known when their call timed out", async () => {
    await connectToLeader();
    nodeAt(0).behaviour = "hang";

    const outcomes = await client.submitMany(
      [
        { type: "note", data: 1 },
        { type: "note", data: 1, maxAttempts: -1 },
      ],
      { timeoutMs: 20 },
    );

    expect(outcomes.map(({ error }) => error?.code)).toEqual(["timed_out", "invalid_field"]);
  });

  test("are not blocked by one that cannot be encoded", async () => {
    const good = client.submit("note", 1);
    const bad = client.submit("note", 1, { priority: "urgent" as "high" });

    await expect(bad).rejects.toMatchObject({ code: "invalid_field", field: "priority" });
    expect((await good).created).toBe(true);
  });

  test("are rejected as overloaded beyond the limit", async () => {
    nodeAt(0).behaviour = "hang";
    const abortController = new AbortController();
    const waiting = Array.from({ length: MAX_OPEN_CALLS }, () =>
      client.submit("note", 1, {}, { signal: abortController.signal }).catch(() => undefined),
    );

    await expect(client.submit("note", 1)).rejects.toMatchObject({
      code: "overloaded",
      retryAfterMs: 1_000,
    });
    abortController.abort();
    await Promise.all(waiting);
  });
});

describe("a submission whose leader does not respond", () => {
  test("is resent to the next leader with the same id, and creates one task", async () => {
    nodeAt(0).behaviour = "keep_and_hang";
    const submitting = client.submit("note", 1);
    await vi.waitFor(() => expect(nodeAt(0).submissions).toHaveLength(1));

    elect(nodeAt(2));

    const { id, created } = await submitting;
    expect(created).toBe(true);
    expect([...nodeAt(2).tasks.keys()]).toEqual([id]);
  });

  test("times out and reports that it may have been accepted", async () => {
    await connectToLeader();
    nodeAt(0).behaviour = "keep_and_hang";

    const submitting = client.submit("note", 1, {}, { timeoutMs: 200 });

    await expect(submitting).rejects.toMatchObject({ name: "UnavailableError", code: "timed_out" });
    await expect(submitting).rejects.toThrow("may or may not have been accepted");
  });

  test("can be aborted, and is then not sent if it was still queued", async () => {
    const leader = nodeAt(0);
    leader.behaviour = "hang";
    const sent = () => leader.submissions.flatMap(({ items }) => items);
    const others: Promise<unknown>[] = [];
    for (let count = 1; count <= MAX_CALLS_IN_FLIGHT; count += 1) {
      others.push(client.submit("other", count));
      await vi.waitFor(() => expect(new Set(sent().map(({ id }) => id)).size).toBe(count));
    }
    const abortController = new AbortController();
    const submitting = client.submit("given-up", 1, {}, { signal: abortController.signal });

    abortController.abort(new Error("the user went away"));

    await expect(submitting).rejects.toThrow("the user went away");
    leader.behaviour = "answer";
    await Promise.all(others);
    await client.submit("last", 1);
    expect(sent().map(({ type }) => type)).not.toContain("given-up");
  });
});

describe("submissions that time out behind others", () => {
  const sentIds = () =>
    new Set(nodeAt(0).submissions.flatMap(({ items }) => items.map(({ id }) => id)));
  const notes = (count: number) => Array.from({ length: count }, () => ({ type: "note", data: 1 }));

  test("are reported as not accepted, unless they were sent", async () => {
    await connectToLeader();
    nodeAt(0).behaviour = "hang";

    const many = client.submitMany(notes(1_000), { timeoutMs: 500 });
    const single = client.submit("note", 1, {}, { timeoutMs: 500 });

    await expect(single).rejects.toMatchObject({ code: "overloaded", retryAfterMs: 1_000 });
    const codes = (await many).map(({ error }) => error?.code);
    const sent = codes.indexOf("overloaded");
    expect(new Set(codes.slice(0, sent))).toEqual(new Set(["timed_out"]));
    expect(new Set(codes.slice(sent))).toEqual(new Set(["overloaded"]));
    await expect.poll(() => sentIds().size).toBe(sent);
  });

  test("leave no gap in the sequence of a concurrency key", async () => {
    await connectToLeader();
    nodeAt(0).behaviour = "hang";
    const keyed = notes(MAX_SUBMIT_BATCH + 1).map((one) => ({ ...one, concurrencyKey: "k" }));

    const outcomes = await client.submitMany(keyed, { timeoutMs: 500 });

    expect(outcomes.at(-1)?.error?.message).toContain("an earlier task with the same");
  });
});

test.each([
  ["non-ASCII data", { data: "語".repeat(5_000) }],
  ["metadata", { data: 1, metadata: { a: "語".repeat(300), b: "語".repeat(300) } }],
])("a call with %s stays below a proxy's 1 MiB limit", async (_, fields) => {
  await client.submitMany(Array.from({ length: 1_500 }, () => ({ type: "note", ...fields })));

  const sizes = nodeAt(0).submissions.map(
    (call) => SubmitTasksRequest.encode(call).finish().length,
  );
  expect(Math.max(...sizes)).toBeGreaterThan(500_000);
  expect(Math.max(...sizes)).toBeLessThan(1_000_000);
});

describe("a submission", () => {
  const tasks = defineTasks({ email: task({ data: z.object({ to: z.email() }) }) });

  test("is validated against its schema before it is sent", async () => {
    const typed = await connect({ nodes: nodeAt(0).address, tasks });

    const submitting = typed.submit("email", { to: "nobody" });

    await expect(submitting).rejects.toMatchObject({ code: "invalid_field", field: "data.to" });
    expect(callSizes()).toEqual([]);
    await typed.close();
  });

  test.each([
    ["data", { data: 1n }],
    ["maxAttempts", { options: { maxAttempts: 1.5 } }],
    ["backoff", { options: { backoff: { type: "fixed" } } }],
    ["idempotencyKey", { options: { idempotencyKey: "a\ud800" } }],
    ["uniqueKey", { options: { uniqueKey: "a\ud800" } }],
    ["backoff.type", { options: { backoff: { type: "linear", delayMs: 5 } } }],
    ["runAt", { options: { runAt: new Date("tomorrow") } }],
    ["retries", { options: { retries: 3 } }],
  ])(
    "is rejected with the name of the invalid field: %s",
    async (field, { data = 1, options = {} }: { data?: unknown; options?: object }) => {
      const submitting = client.submit("note", data, options);

      await expect(submitting).rejects.toMatchObject({ code: "invalid_field", field });
    },
  );
});

describe("an invalid argument from untyped JavaScript", () => {
  const nullObject = null as unknown as object;
  const untyped = (value: object): never => value as never;

  test.each<[string, () => Promise<unknown>]>([
    ["options", () => client.submit("note", 1, nullObject)],
    ["timeout", () => client.get("x", untyped({ timeout: 5 }))],
    ["timeoutMs", () => client.get("x", untyped({ timeoutMs: "5" }))],
    ["signal", () => client.get("x", untyped({ signal: {} }))],
    ["tasks", () => client.submitMany(untyped({}))],
    ["rate", () => client.queues.limit("q", untyped({ rate: {} }))],
    ["cron", () => client.schedules.put("s", untyped({ task: { type: "note" } }))],
    ["task", () => client.schedules.put("s", untyped({ cron: "@daily" }))],
  ])("is rejected with the field's name, and no call is made: %s", async (field, call) => {
    await expect(call()).rejects.toMatchObject({ code: "invalid_field", field });
  });

  test("fails only its own task in a batch", async () => {
    const [bad, good] = await client.submitMany([untyped(nullObject), { type: "note", data: 1 }]);

    expect(bad?.error).toMatchObject({ code: "invalid_field", field: "task" });
    expect(good?.handle?.created).toBe(true);
  });

  test("is rejected when a watch is created", () => {
    expect(() => client.watch(untyped({ ids: "x" }))).toThrow("ids must be an array of strings");
  });
});

describe("a closed client", () => {
  test("finishes pending submissions, and rejects waits and new calls", async () => {
    const handle = await client.submit("note", 1);
    nodeAt(1).holdReads = nodeAt(2).holdReads = nodeAt(0).holdReads = true;
    const waiting = handle.result();
    const submitting = client.submit("note", 2);

    await Promise.all([
      client.close(),
      expect(waiting).rejects.toMatchObject({ code: "closed" }),
      expect(submitting).resolves.toMatchObject({ created: true }),
    ]);

    await expect(client.submit("note", 3)).rejects.toMatchObject({ code: "closed" });
  });
});

describe("a mesh below the minimum version", () => {
  beforeEach(() => {
    for (const node of nodes) node.version = MINIMUM_VERSION - 1;
  });

  test("is rejected with the remedy, and receives no call", async () => {
    const options = { nodes: [nodeAt(0).address], timeoutMs: 3_000 };
    const lazy = createClient(options);
    onTestFinished(() => lazy.close());

    const outcomes = await Promise.allSettled([connect(options), lazy.submit("process", 1)]);

    const message: unknown = expect.stringContaining("upgrade and start every node");
    expect(outcomes).toMatchObject(
      outcomes.map(() => ({ reason: { code: "not_upgraded", message } })),
    );
    expect(callSizes()).toEqual([]);
  });

  test("receives the call once it has started", async () => {
    const lazy = createClient({ nodes: [nodeAt(0).address] });
    onTestFinished(() => lazy.close());
    const queries = nodeAt(0).clusterQueries;
    const submitted = lazy.submit("process", 1);
    await vi.waitUntil(() => nodeAt(0).clusterQueries > queries + 3, 10_000);
    expect(callSizes()).toEqual([]);

    for (const node of nodes) node.version = MINIMUM_VERSION;
    await submitted;

    expect(callSizes()).toEqual([1]);
  });
});
