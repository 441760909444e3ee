// Tests queue-scoped tokens over HTTP and gRPC, in a mesh without TLS.
import { credentials, Metadata } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Preview } from "../../../src/contract/bulk-preview.js";
import type { StatisticsJson } from "../../../src/contract/resources/statistics.js";
import type { RaftLogJson } from "../../../src/contract/resources/raft-log.js";
import { ClusterServiceClient } from "../../../src/gen/mesh/v1/cluster_service.js";
import { withTokenHeader } from "../../../src/security/access/token-header.js";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";
import {
  type HttpResponse,
  MeshHttp,
  type ProblemView,
  type TaskView,
} from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

let tokens: TestTokens;
let mesh: TestMesh;
/** Has the operate role in the mail queue. */
let mailHttp: MeshHttp;
let mailToken: string;
let shopToken: string;
let ownTask: TaskView;
let foreignTask: TaskView;

const DELAYED_TASK = { type: "process", delayMs: 3_600_000 };

function httpAs(token: string): MeshHttp {
  return new MeshHttp(
    mesh.http.url,
    withTokenHeader(fetch, () => Promise.resolve(token)),
  );
}

const codeOf = ({ status, body }: HttpResponse<unknown>): string =>
  `${status} ${(body as ProblemView | undefined)?.code ?? ""}`;

beforeAll(async () => {
  tokens = new TestTokens();
  mailToken = tokens.add("mail", "operate:mail");
  shopToken = tokens.add("shop", "submit");
  mesh = await startMesh({ tokens });
  mailHttp = httpAs(mailToken);
  ownTask = await mailHttp.submit({ ...DELAYED_TASK, queue: "mail", data: "own" });
  foreignTask = await mesh.http.submit({ ...DELAYED_TASK, queue: "reports", data: "foreign" });
  const task = { type: "process", queue: "reports" };
  await mesh.http.expectOk("PUT", "/schedules/nightly", { cron: "0 0 1 1 *", task });
});

afterAll(async () => {
  await mesh.close();
  tokens.remove();
});

describe("a token scoped to the mail queue", () => {
  test("cannot find another queue's task through any call", async () => {
    const unknownId = "01JD3V7Z8Q4W2N6T5R9XKBMCFA";
    const calls = [
      ["GET", "/tasks/{id}"],
      ["GET", "/tasks/{id}?wait=10s"],
      ["GET", "/tasks/{id}/why"],
      ["GET", "/tasks/{id}/tree"],
      ["GET", "/tasks/{id}/steps"],
      ["POST", "/tasks/{id}/events/approval"],
      ["GET", "/tasks/{id}/logs"],
      ["GET", "/tasks/{id}/results"],
      ["DELETE", "/tasks/{id}"],
      ["POST", "/tasks/{id}/retry"],
    ] as const;
    for (const [method, path] of calls) {
      const responseFor = async (id: string): Promise<string> =>
        JSON.stringify((await mailHttp.call(method, path.replace("{id}", id))).body).replaceAll(
          id,
          "x",
        );

      expect(await responseFor(foreignTask.id)).toBe(await responseFor(unknownId));
      expect(await responseFor(foreignTask.id)).toContain("not_found");
    }
    expect((await mesh.http.task(foreignTask.id)).status).toBe("scheduled");
    expect((await mailHttp.task(ownTask.id)).data).toBe("own");
  });

  test("sees only its own commands in a node's log, over HTTP and gRPC", async () => {
    const leader = await mesh.leader();
    const path = `/cluster/nodes/${leader}/log?from=1&limit=100`;
    const node = new ClusterServiceClient(mesh.addressOf(leader), credentials.createInsecure());
    const metadata = new Metadata();
    metadata.set("authorization", `Bearer ${mailToken}`);
    const request = { nodeId: "", from: 1, limit: 100, within: { queues: ["mail", "reports"] } };
    const overGrpc = await new Promise((resolve) => {
      node.readRaftLog(request, metadata, (error, page) => resolve(error ?? page));
    });
    node.close();
    const unscoped = JSON.stringify(await mesh.http.expectOk("GET", path));

    for (const page of [overGrpc, await mailHttp.expectOk("GET", path)]) {
      expect(JSON.stringify(page)).toContain(ownTask.id);
      for (const foreign of [foreignTask.id, "reports", "nightly"]) {
        expect(unscoped).toContain(foreign);
        expect(JSON.stringify(page)).not.toContain(foreign);
      }
    }
  });

  test("lists only its own tasks and cannot change others", async () => {
    const idsIn = async (path: string): Promise<readonly string[]> =>
      (await mailHttp.expectOk<{ tasks: TaskView[] }>("GET", path)).tasks.map(({ id }) => id);

    expect(await idsIn("/tasks")).toEqual([ownTask.id]);
    expect(await idsIn("/tasks?queue=reports")).toEqual([]);
    const filter = { queue: "reports" };
    for (const selection of [{ filter }, { ids: [foreignTask.id] }]) {
      const action = { action: "cancel", ...selection };
      expect(
        await mailHttp.expectOk("POST", "/tasks/actions", { ...action, dryRun: true }),
      ).toMatchObject({ count: 0 });
      expect(await mailHttp.expectOk("POST", "/tasks/actions", action)).toMatchObject({ ids: [] });
    }
    const count = { action: "cancel", all: true, dryRun: true };
    expect(await mailHttp.expectOk("POST", "/tasks/actions", count)).toMatchObject({ count: 1 });
  });

  test("submits only to its queue and cannot depend on tasks that it cannot see", async () => {
    const submit = async (task: object): Promise<string> =>
      codeOf(await mailHttp.call("POST", "/tasks", { ...DELAYED_TASK, ...task }));

    expect(await submit({ queue: "reports" })).toBe("403 forbidden");
    expect(await submit({})).toBe("403 forbidden");
    expect(await submit({ queue: "mail", after: [foreignTask.id] })).toBe("422 invalid_field");
    const items = ["mail", "reports", "mail"].map((queue) => ({ ...DELAYED_TASK, queue }));
    const { results } = await mailHttp.expectOk<{
      results: { task?: TaskView; error?: ProblemView }[];
    }>("POST", "/tasks/batch", items);
    expect(results.map(({ task, error }) => task?.queue ?? error?.code)).toEqual([
      "mail",
      "forbidden",
      "mail",
    ]);
    for (const { task } of results)
      if (task) await mailHttp.expectOk("DELETE", `/tasks/${task.id}`);
  });

  test("stores nothing from an atomic batch with an item that reaches another queue", async () => {
    const own = { ...DELAYED_TASK, queue: "mail", metadata: { batch: "atomic" } };
    const keys = { idempotencyKey: "atomic of reports", uniqueKey: "atomic of reports" };
    const { id } = await mesh.http.submit({ ...DELAYED_TASK, ...keys, queue: "reports" });
    const submit = <Body>(fields: object) =>
      mailHttp.call<Body>("POST", "/tasks/batch?atomic=true", [own, { ...own, ...fields }]);

    for (const [field, value, code] of [
      ["queue", "reports", "403 forbidden"],
      ["after", [foreignTask.id], "422 invalid_field"],
      ["idempotencyKey", keys.idempotencyKey, "422 key_reused"],
      ["uniqueKey", keys.uniqueKey, "422 key_reused"],
    ] as const) {
      const response = await submit<ProblemView>({ [field]: value });
      expect([codeOf(response), response.body.field]).toEqual([code, `items.1.${field}`]);
      expect(response.body.detail).not.toContain(id);
      if (field === "after") expect(response.body.detail).toContain(foreignTask.id);
    }
    const { body } = await submit<{ results: { task: TaskView }[] }>({ after: [0] });
    const ids = body.results.map(({ task }) => task.id);
    expect((await mailHttp.task(ids[1] ?? "")).waitsFor).toEqual([ids[0]]);
    const stored = (await mesh.http.tasksOf("mail")).filter(({ metadata }) => "batch" in metadata);
    expect(stored.map((task) => task.id).sort()).toEqual(ids);
    await mailHttp.expectOk("DELETE", `/tasks/${ids[0]}`);
  });

  test("gets the same response for another queue's shared key as for a deleted task", async () => {
    for (const field of ["idempotencyKey", "uniqueKey"]) {
      const key = { ...DELAYED_TASK, [field]: `of reports by ${field}`, keyScope: "mesh" };
      const { id } = await mesh.http.submit({ ...key, queue: "reports", data: "secret" });
      const single = await mailHttp.call("POST", "/tasks", { ...key, queue: "mail" });
      const batch = await mailHttp.call("POST", "/tasks/batch", [{ ...key, queue: "mail" }]);

      expect(codeOf(single)).toBe("410 gone");
      expect(batch.body).toMatchObject({ results: [{ error: { code: "gone", field } }] });
      for (const { body } of [single, batch]) {
        expect(JSON.stringify(body)).toContain("was already used and its task was not found");
        expect(JSON.stringify(body)).not.toMatch(new RegExp(`secret|reports"|${id}`));
      }
    }
  });

  test("is not shown which task holds the unique key that blocks a retry", async () => {
    const key = { ...DELAYED_TASK, uniqueKey: "one of all" };
    const { id } = await mailHttp.submit({ ...key, queue: "mail" });
    await mailHttp.expectOk("DELETE", `/tasks/${id}`);
    const keyOwner = await mesh.http.submit({ ...key, queue: "reports" });
    const response = await mailHttp.call("POST", `/tasks/${id}/retry`);

    expect(codeOf(response)).toBe("409 not_retryable");
    expect(JSON.stringify(response.body)).not.toContain(keyOwner.id);
    expect(JSON.stringify((await mesh.http.call("POST", `/tasks/${id}/retry`)).body)).toContain(
      keyOwner.id,
    );
  });

  test("gets previews and statistics of its own queue only", async () => {
    const { id } = await mailHttp.submit({ ...DELAYED_TASK, queue: "mail" });
    await mesh.http.submit({ ...DELAYED_TASK, queue: "reports", after: [id] });
    const body = { action: "cancel", ids: [id, foreignTask.id] };
    const preview = await mailHttp.expectOk<Preview>("POST", "/tasks/actions/preview", body);
    const { all, queues } = await mailHttp.expectOk<StatisticsJson>(
      "GET",
      "/statistics?current=true",
    );

    expect([preview.ids, preview.skipped, preview.effects]).toEqual([[id], {}, {}]);
    expect(all.scheduled.at(-1)).toBeGreaterThan(0);
    expect(all.scheduled.at(-1)).toBe(queues["mail"]?.scheduled.at(-1));
  });

  test("can read and configure only its own queue", async () => {
    const { queues } = await mailHttp.expectOk<{ queues: { name: string }[] }>("GET", "/queues");

    expect(queues.map(({ name }) => name)).toEqual(["mail"]);
    expect(codeOf(await mailHttp.call("GET", "/queues/reports"))).toBe("403 forbidden");
    expect(codeOf(await mailHttp.call("POST", "/queues/reports/pause"))).toBe("403 forbidden");
    expect(await mailHttp.expectOk("POST", "/queues/mail/pause")).toMatchObject({ paused: true });
    await mailHttp.expectOk("POST", "/queues/mail/resume");
    const statistics = await mailHttp.expectOk<{ queues: object; types: object }>(
      "GET",
      "/statistics",
    );
    expect(JSON.stringify([statistics.queues, statistics.types])).not.toContain("reports");
  });

  test("manages its own schedules and cannot see or replace others", async () => {
    const schedule = (queue: string) => ({ cron: "0 0 1 1 *", task: { type: "process", queue } });

    expect(codeOf(await mailHttp.call("GET", "/schedules/nightly"))).toBe("404 not_found");
    expect(codeOf(await mailHttp.call("DELETE", "/schedules/nightly"))).toBe("404 not_found");
    expect(codeOf(await mailHttp.call("POST", "/schedules/nightly/pause"))).toBe("404 not_found");
    expect(codeOf(await mailHttp.call("POST", "/schedules/nightly/resume"))).toBe("404 not_found");
    expect(codeOf(await mailHttp.call("PUT", "/schedules/nightly", schedule("mail")))).toBe(
      "403 forbidden",
    );
    expect(codeOf(await mailHttp.call("PUT", "/schedules/weekly", schedule("reports")))).toBe(
      "403 forbidden",
    );
    await mailHttp.expectOk("PUT", "/schedules/weekly", schedule("mail"));
    await mailHttp.expectOk("POST", "/schedules/weekly/pause");
    const { schedules } = await mailHttp.expectOk<{ schedules: { name: string }[] }>(
      "GET",
      "/schedules",
    );
    expect(schedules.map(({ name }) => name)).toEqual(["weekly"]);
  });

  test("syncs and runs only the schedules of its queues", async () => {
    const schedule = (queue: string) => ({ cron: "0 0 1 1 *", task: { type: "process", queue } });
    const sync = (schedules: object) =>
      mailHttp.call("POST", "/schedules/sync", { owner: "app", schedules, takeOver: true });
    const schedules = { "app:mail": schedule("mail"), "app:reports": schedule("reports") };
    await mesh.http.expectOk("POST", "/schedules/sync", { owner: "app", schedules });

    expect(codeOf(await mailHttp.call("POST", "/schedules/app:reports/run"))).toBe("404 not_found");
    expect(codeOf(await sync({ other: schedule("reports") }))).toBe("403 forbidden");
    expect(codeOf(await sync({ "app:reports": schedule("mail") }))).toBe("403 forbidden");
    expect((await sync({})).body).toMatchObject({ deleted: ["app:mail"] });
    await mesh.http.expectOk("DELETE", "/schedules/app:reports");
  });

  test("can manage dead tasks only in its queue", async () => {
    const failing = { type: "fail", data: { times: 1 }, maxAttempts: 1 };
    const deadTasks = await Promise.all(
      ["mail", "reports"].map((queue) => mesh.http.submit({ ...failing, queue })),
    );
    for (const { id } of deadTasks) await mesh.http.waitUntilFinished(id);
    const ids = deadTasks.map(({ id }) => id);
    const { groups } = await mailHttp.expectOk<{ groups: { count: number }[] }>(
      "GET",
      "/dead-letters/groups",
    );

    expect(groups.map(({ count }) => count)).toEqual([1]);
    expect(codeOf(await mailHttp.call("POST", "/dead-letters/retry", {}))).toBe(
      "422 invalid_field",
    );
    expect(await mailHttp.expectOk("DELETE", "/dead-letters", { ids })).toMatchObject({
      ids: [ids[0]],
    });
  });

  test("streams its own tasks' events until it is revoked", async () => {
    const token = tokens.add("watcher", "read:mail");
    const url = `${mesh.http.url}/events?only=task`;
    const headers = { authorization: `Bearer ${token}` };
    // Nodes and the gateway reload tokens every few seconds.
    const eventStream = await waitFor("the gateway accepts the new token", async () => {
      const response = await fetch(url, { headers });
      if (response.ok) return response;
      await response.body?.cancel();
      return undefined;
    });
    let text = "";
    const streamClosed = (async () => {
      for await (const part of eventStream.body ?? []) text += Buffer.from(part).toString();
    })().catch(() => undefined);
    for (const queue of ["reports", "mail"]) {
      await mesh.http.waitUntilFinished((await mesh.http.submit({ type: "process", queue })).id);
    }

    await waitFor("the mail task's completion event has arrived", () =>
      text.includes('"queue":"mail","status":"completed"'),
    );
    expect(text).not.toContain("reports");
    tokens.drop("watcher");
    await streamClosed;
    expect((await fetch(url, { headers })).status).toBe(401);
  });

  test("lets an SDK client and worker use only its queue", async () => {
    const node = mesh.addressOf("n2");
    await expect(connect({ nodes: node, timeoutMs: 2_000 })).rejects.toThrow(
      /no token was provided/,
    );
    const handlers = { greet: ({ data }: { data: unknown }) => `hello ${String(data)}` };
    const worker = createWorker({ nodes: node, token: mailToken, handlers, stopOnSignals: false });
    await worker.start();
    const outOfScopeWorker = createWorker({
      ...{ nodes: node, token: mailToken, handlers, stopOnSignals: false },
      queues: ["reports"],
      log: () => undefined,
    });
    await expect(outOfScopeWorker.start()).rejects.toThrow(/not reports/);
    for (const discovery of [{ nodes: node }, { gateway: mesh.http.url }]) {
      const application = await connect({ ...discovery, token: mailToken });
      const handle = await application.submit("greet", "Ada", { queue: "mail" });

      expect(await handle.result()).toBe("hello Ada");
      await expect(application.submit("greet", "Eve", { queue: "reports" })).rejects.toMatchObject({
        code: "forbidden",
        message: expect.stringMatching(/"reports"; use a token .* queues: mail/) as unknown,
      });
      await application.close();
    }
    await worker.stop();
  });
});

test("a submit-only token can discover the mesh and submit, but cannot read", async () => {
  const application = await connect({ nodes: mesh.addressOf("n1"), token: shopToken });
  const handle = await application.submit("process", "hello");

  await expect(handle.result()).rejects.toMatchObject({ code: "forbidden" });
  await application.close();
});

test("a mesh with tokens and without TLS loses nothing when its leader is killed", async () => {
  await mesh.submitMany(20, { type: "process" });
  const killed = await mesh.leader();
  mesh.kill(killed);
  await mesh.submitMany(20, { type: "process" });
  await mesh.restart(killed);

  expect(await mesh.violations()).toEqual([]);
});

describe("keys and named limits", () => {
  test("a scoped token changes and sees a key only in its own queues", async () => {
    await mesh.http.expectOk("PUT", "/keys/acme", { queue: "reports", concurrency: 9 });
    await mesh.http.expectOk("PUT", "/keys/foreign", { concurrency: 9 });
    const foreign = await mesh.http.submit({
      ...DELAYED_TASK,
      queue: "reports",
      concurrencyKey: "acme",
    });
    await mailHttp.submit({ ...DELAYED_TASK, queue: "mail", concurrencyKey: "acme" });

    for (const [method, path, body] of [
      ["PUT", "/keys/acme", { concurrency: 1 }],
      ["PUT", "/keys/acme", { queue: "reports", concurrency: 1 }],
      ["POST", "/keys/acme/pause?queue=reports"],
      ["DELETE", "/keys/acme?queue=reports"],
      ["DELETE", "/queues/reports"],
    ] as const)
      expect(codeOf(await mailHttp.call(method, path, body))).toBe("403 forbidden");
    const paused = { key: "acme", paused: false, queues: [{ queue: "mail", paused: true }] };
    expect(await mailHttp.expectOk("POST", "/keys/acme/pause")).toMatchObject(paused);
    expect(await mailHttp.expectOk("GET", "/keys")).toMatchObject({ keys: [paused] });

    expect(await mailHttp.expectOk("DELETE", "/keys/acme")).toEqual({ tasks: 1, schedules: 0 });
    expect(await mesh.http.expectOk("GET", `/tasks/${foreign.id}`)).toMatchObject({
      status: "scheduled",
    });
    expect(await mesh.http.expectOk("GET", "/keys/acme")).toMatchObject({
      queues: [{ queue: "reports", concurrency: 9, paused: false }],
    });
  });

  test("a scoped token uses, changes and sees only the limits that its scope lists", async () => {
    const llmHttp = httpAs(tokens.add("llm", "operate:mail,llm"));
    await waitFor("the token is loaded", () =>
      llmHttp.expectOk("PUT", "/limits/llm", { concurrency: 1 }),
    );
    const task = { ...DELAYED_TASK, queue: "mail", uses: { llm: 1 } };

    for (const [method, path, body] of [
      ["POST", "/tasks", task],
      ["PUT", "/schedules/limited", { cron: "@yearly", task: { ...task, delayMs: undefined } }],
      ["GET", "/limits/llm"],
      ["PUT", "/limits/llm", { concurrency: 5 }],
      ["POST", "/limits/llm/block", { forMs: 1_000 }],
      ["DELETE", "/limits/llm"],
    ] as const)
      expect(codeOf(await mailHttp.call(method, path, body))).toBe("403 forbidden");
    expect(await mailHttp.expectOk("GET", "/limits")).toEqual({ limits: [] });

    await llmHttp.submit(task);
    expect(await llmHttp.expectOk("GET", "/limits")).toMatchObject({ limits: [{ name: "llm" }] });
    expect(await llmHttp.expectOk("GET", "/queues")).toMatchObject({ queues: [{ name: "mail" }] });
  });
});

test("a token can read a node's log without a quorum and without Redis", async () => {
  const { id } = await httpAs(shopToken).submit(DELAYED_TASK);
  const survivor = await mesh.leader();
  const others = ["n1", "n2", "n3"].filter((one) => one !== survivor);
  await mesh.stopRedis();
  for (const other of others) if (mesh.nodes.has(other)) mesh.kill(other);
  await waitFor("the leader steps down", () => !mesh.claimsToLead(survivor));

  const { entries } = await mesh.http.expectOk<RaftLogJson>(
    "GET",
    `/cluster/nodes/${survivor}/log`,
  );

  expect(entries.flatMap(({ commands }) => commands)).toContainEqual({
    kind: "submit",
    taskId: id,
    type: "process",
    queue: "default",
  });
  expect(codeOf(await mesh.http.call("GET", `/cluster/nodes/${others[0]}/log`))).toBe(
    "503 no_node",
  );
});
