// Tests requests as scripts and HTTP libraries commonly send them.
import { request } from "node:http";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;
let url: string;
beforeAll(async () => {
  mesh = await FakeMesh.start({ limits: { waitMs: 50 } });
  url = await mesh.listen();
});
afterAll(() => mesh.close());

const submitTask = async (): Promise<string> => {
  const payload = { type: "process" };
  const response = await mesh.app.inject({ method: "POST", url: "/tasks", payload });
  return response.json<{ id: string }>().id;
};

function setStatus(id: string, status: TaskStatus): void {
  const task = mesh.tasks.get(id);
  if (task !== undefined) mesh.tasks.set(id, { ...task, status });
}

/** Sends these headers without a body. */
function postWithoutBody(
  path: string,
  headers: Record<string, string>,
): Promise<number | undefined> {
  return new Promise((resolve, reject) => {
    request(url + path, { method: "POST", headers }, (response) => {
      response.resume();
      resolve(response.statusCode);
    })
      .on("error", reject)
      .end();
  });
}

describe("a POST without a body", () => {
  it.each([
    ["curl -X POST", {}],
    ["curl -d ''", { "content-type": "application/x-www-form-urlencoded", "content-length": "0" }],
    [
      "fetch with an empty string",
      { "content-type": "text/plain;charset=UTF-8", "content-length": "0" },
    ],
    ["Go's http.Post", { "content-type": "application/json", "content-length": "0" }],
  ])("is accepted as %s sends it", async (_, headers) => {
    const id = await submitTask();
    setStatus(id, TaskStatus.DEAD);

    expect(await postWithoutBody(`/tasks/${id}/retry`, headers)).toBe(200);
  });

  it("is still rejected if a body is required, as is an unsupported body", async () => {
    expect(await postWithoutBody("/tasks", { "content-length": "0" })).toBe(400);
    const body = "type=process";
    const form = { "content-type": "application/x-www-form-urlencoded" };
    const response = await fetch(`${url}/tasks`, { method: "POST", headers: form, body });
    expect(response.status).toBe(415);
  });
});

describe("a wait that exceeds the limit for one read", () => {
  it("links to the next call with the remaining time", async () => {
    const id = await submitTask();

    const response = await mesh.app.inject(`/tasks/${id}?wait=1s&consistency=linearizable`);

    const next = `/tasks/${id}?wait=950ms&consistency=linearizable`;
    expect(response.statusCode).toBe(200);
    expect(response.headers["link"]).toBe(`<${next}>; rel="next"`);
    expect((await mesh.app.inject(next)).statusCode).toBe(200);
  });

  it("has no link if the task has finished or the wait fits within the limit", async () => {
    const id = await submitTask();
    expect((await mesh.app.inject(`/tasks/${id}?wait=50ms`)).headers["link"]).toBeUndefined();
    setStatus(id, TaskStatus.COMPLETED);

    expect((await mesh.app.inject(`/tasks/${id}?wait=1h`)).headers["link"]).toBeUndefined();
  });
});
