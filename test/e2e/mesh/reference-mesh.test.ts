// Sends the HTTP reference's examples to a real mesh and checks that the responses match the reference.
import { randomUUID } from "node:crypto";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { OpenApi } from "../../support/gateway/openapi/open-api.js";
import {
  findMismatch,
  type ObservedResponse,
} from "../../support/gateway/openapi/description-check.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

/** An endless stream, and calls that only `taskmesh up` or `taskmesh server` supports. */
const SKIPPED_CALLS = ["GET /events", "POST /chaos/nodes/{id}", "GET /health/machine"];
/** Runs last because it drains a node. */
const LAST_CALL = "POST /workers/{id}/drain";

/** Retries on 503, because leaders change on a busy machine. */
async function send(call: string, path: string, body?: unknown): Promise<ObservedResponse> {
  const [method = ""] = call.split(" ");
  const headers: Record<string, string> = { accept: "application/json" };
  if (body !== undefined) headers["content-type"] = "application/json";
  // The key makes retries safe. A batch carries its keys in its items.
  if (call !== "POST /tasks/batch") headers["idempotency-key"] = randomUUID();
  return waitFor(`${call} returns a status other than 503`, async () => {
    const response = await fetch(mesh.http.url + path, {
      method,
      headers,
      ...(body === undefined ? {} : { body: JSON.stringify(body) }),
    });
    const text = await response.text();
    const mediaType = response.headers.get("content-type")?.split(";")[0] ?? "";
    return response.status !== 503 && { call, status: response.status, mediaType, text };
  });
}

async function submitDelayedTask(): Promise<string> {
  const { text } = await send("POST /tasks", "/tasks", { type: "process", delayMs: 600_000 });
  return (JSON.parse(text) as { id: string }).id;
}

/** Sets up the call's preconditions and returns the value for `{id}`. */
async function prepare(call: string): Promise<string> {
  if (call === LAST_CALL || call.includes("/cluster/nodes/")) return "n3";
  if (call.includes("/schedules/")) {
    const schedule = { cron: "@daily", task: { type: "process" } };
    await send("PUT /schedules/{name}", "/schedules/nightly", schedule);
  }
  if (call.includes("/limits/"))
    await send("PUT /limits/{name}", "/limits/llm", { concurrency: 1 });
  if (call === "POST /cluster/transfer" && (await mesh.leader()) === "n3") {
    await send(call, "/cluster/transfer", { to: "n1" });
  }
  if (!call.includes("/tasks/{id}")) return "";
  const id = await submitDelayedTask();
  if (/\/(retry|delete|stream)$/.test(call)) await send("DELETE /tasks/{id}", `/tasks/${id}`);
  return id;
}

test("every example gets the documented response", { timeout: 240_000 }, async () => {
  const document = JSON.parse((await send("GET /openapi.json", "/openapi.json")).text) as OpenApi;
  const calls = Object.entries(document.paths)
    .flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, { parameters = [], requestBody }]) => {
        const name = parameters.find((one) => one.in === "path")?.example;
        const examples = requestBody?.content["application/json"]?.examples;
        const bodies = Object.values(examples ?? { none: { value: undefined } });
        return { call: `${method.toUpperCase()} ${path}`, path, name: String(name), bodies };
      }),
    )
    .filter(({ call }) => !SKIPPED_CALLS.includes(call))
    .sort((a, b) => Number(a.call === LAST_CALL) - Number(b.call === LAST_CALL));
  const mismatches: string[] = [];

  for (const { call, path, name, bodies } of calls) {
    for (const { value } of bodies) {
      const id = await prepare(call);
      const response = await send(
        call,
        path.replace("{id}", id).replace(/{name}|{key}/, name),
        value,
      );
      const mismatch = findMismatch(response);
      if (mismatch !== undefined) mismatches.push(mismatch);
      if (response.status >= 300) mismatches.push(`${call}: ${response.status} ${response.text}`);
    }
  }

  expect(mismatches).toEqual([]);
});
