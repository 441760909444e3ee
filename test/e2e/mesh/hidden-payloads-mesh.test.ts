// Tests that task data and results are hidden from callers without the operate role, except for what they
// submit in the same request.
import { afterAll, beforeAll, expect, test } from "vitest";
import type { RaftLogJson } from "../../../src/contract/resources/raft-log.js";
import { withTokenHeader } from "../../../src/security/access/token-header.js";
import { connect } from "taskmesh/client";
import { MeshHttp } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";

const tokens = new TestTokens();
const submitToken = tokens.add("submitter", "submit");
const readToken = tokens.add("reader", "read", "operate:mail");
let mesh: TestMesh;
let submitter: MeshHttp;
let reader: MeshHttp;

beforeAll(async () => {
  mesh = await startMesh({ nodes: 1, tokens, access: { hidePayloads: true } });
  [submitter, reader] = [submitToken, readToken].map(
    (token) =>
      new MeshHttp(
        mesh.http.url,
        withTokenHeader(fetch, () => Promise.resolve(token)),
      ),
  ) as [MeshHttp, MeshHttp];
});

afterAll(async () => {
  await mesh.close();
  tokens.remove();
});

/** Runs a task to completion and returns its ID. */
async function runTask(queue: string, data: string): Promise<string> {
  const { id } = await mesh.http.submit({ type: "process", queue, data });
  await mesh.http.waitUntilFinished(id);
  return id;
}

test("a submit-only token cannot read a task's result through its idempotency key", async () => {
  const secret = { type: "process", data: "secret", metadata: { of: "secret" } };
  const { id } = await mesh.http.submit({ ...secret, idempotencyKey: "known" });
  await mesh.http.waitUntilFinished(id);
  const duplicate = { type: "process", data: "mine", idempotencyKey: "known" };
  const { status, body } = await submitter.call("POST", "/tasks", duplicate);

  expect(status).toBe(200);
  expect(body).toMatchObject({ id, data: "(hidden)", result: "(hidden)", metadata: {} });
  expect(body).toHaveProperty("payloadHidden", true);
  expect(body).not.toHaveProperty("differs");
  expect(JSON.stringify(body)).not.toContain("secret");
});

test("a submit-only token sees the data that it sends, but not on a duplicate submission", async () => {
  const task = { type: "process", data: "mine", metadata: { of: "me" }, idempotencyKey: "sent" };
  const { status, body } = await submitter.call("POST", "/tasks", task);
  const items = [{ ...task, idempotencyKey: "other" }, task];
  const batch = await submitter.expectOk("POST", "/tasks/batch", items);

  expect(status).toBe(201);
  expect(body).toMatchObject({ data: "mine", metadata: { of: "me" } });
  expect(body).not.toHaveProperty("payloadHidden");
  expect(batch).toMatchObject({
    results: [{ task: { data: "mine" } }, { task: { data: "(hidden)", metadata: {} } }],
  });
});

test("a token without the operate role cannot see or search payloads", async () => {
  const [mailed, reported] = [await runTask("mail", "secret"), await runTask("reports", "secret")];
  const task = { type: "process", queue: "reports", data: "secret" };
  await mesh.http.expectOk("PUT", "/schedules/nightly", { cron: "0 0 1 1 *", task });
  const schedule = await reader.expectOk("GET", "/schedules/nightly");
  const responses = [
    await reader.task(reported),
    await reader.expectOk("GET", "/tasks?queue=reports"),
    schedule,
  ];

  expect(JSON.stringify(await reader.task(mailed))).toContain("secret");
  expect(JSON.stringify(responses)).not.toContain("secret");
  expect(schedule).toMatchObject({ task: { data: "(hidden)", payloadHidden: true } });
  for (const path of ["/tasks?q=secret", `/tasks/${reported}/logs`]) {
    expect((await reader.call("GET", path)).status).toBe(403);
  }
});

test("a node's log shows a task's commands without its data or result", async () => {
  const taskId = await runTask("reports", "secret");
  const { entries } = await reader.expectOk<RaftLogJson>("GET", "/cluster/nodes/n1/log?limit=100");
  const commands = entries.flatMap((entry) => entry.commands);
  const fence = entries.findLast((entry) =>
    entry.commands.some(({ kind }) => kind === "assign"),
  )?.index;
  const task = { taskId, type: "process", queue: "reports" };

  expect(commands.filter((command) => command.taskId === taskId)).toEqual([
    { kind: "submit", ...task },
    { kind: "assign", ...task, worker: "n1", fence },
    { kind: "complete", taskId, fence },
  ]);
  expect(commands).toContainEqual({ kind: "no-op" });
  expect(JSON.stringify(entries)).not.toMatch(/secret/i);
});

test("a hidden payload is distinguishable from data that equals the placeholder", async () => {
  const [mailed, reported] = [
    await runTask("mail", "(hidden)"),
    await runTask("reports", "(hidden)"),
  ];

  expect(await reader.task(mailed)).toMatchObject({ data: "(hidden)" });
  expect(await reader.task(mailed)).not.toHaveProperty("payloadHidden");
  expect(await reader.task(reported)).toMatchObject({ data: "(hidden)", payloadHidden: true });
});

test("waiting for a hidden result is rejected", async () => {
  const id = await runTask("reports", "secret");
  const application = await connect({ gateway: mesh.http.url, token: readToken });

  await expect(application.handle("process", id).result()).rejects.toMatchObject({
    code: "forbidden",
  });
  await application.close();
});
