// Tests that gRPC and HTTP rejections explain the error and list the valid options.
import { Metadata, status } from "@grpc/grpc-js";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { UnaryStub } from "../../../src/rpc/transport/unary-client.js";
import { problemOf } from "../../../src/rpc/transport/status.js";
import { ListTasksRequest } from "../../../src/gen/mesh/v1/task_service.js";
import type { ProblemView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

/** Returns the message of a call's INVALID_ARGUMENT error. */
function rejectionMessage<Request, Response>(
  stub: UnaryStub<Request, Response>,
  request: Request,
): Promise<string> {
  return new Promise((resolve, reject) => {
    const callOptions = { deadline: Date.now() + 10_000 };
    stub(request, new Metadata(), callOptions, (error) => {
      if (error?.code === status.INVALID_ARGUMENT) resolve(problemOf(error)?.message ?? "");
      else reject(error ?? new Error("the call unexpectedly succeeded"));
    });
  });
}

const LIST_ALL = ListTasksRequest.decode(new Uint8Array());

test("an unknown status is rejected", async () => {
  const { tasks } = mesh.at(await mesh.follower());

  const message = await rejectionMessage(tasks.listTasks.bind(tasks), { ...LIST_ALL, status: 99 });

  expect(message).toBe("status 99 is not a valid mesh.v1.TaskStatus");
});

test("an invalid queue name is rejected by every call that takes one", async () => {
  const { tasks, queues } = mesh.at(await mesh.follower());
  const rule = /must be 1 to 63 letters/;

  expect(
    await rejectionMessage(tasks.listTasks.bind(tasks), { ...LIST_ALL, queue: "a b" }),
  ).toMatch(rule);
  expect(await rejectionMessage(queues.getQueue.bind(queues), { name: "a b" })).toMatch(rule);
  const selection = { ids: [], type: "", queue: "a b", limit: 0 };
  expect(await rejectionMessage(tasks.dropDeadLetters.bind(tasks), { selection })).toMatch(rule);
  expect((await mesh.http.call("GET", "/queues/a%20b")).status).toBe(422);
});

test("a transfer to an ineligible node is rejected with the reason", async () => {
  const leader = await mesh.leader();
  const transfer = async (to: string) => {
    const { status, body } = await mesh.http.call<ProblemView>("POST", "/cluster/transfer", { to });
    return [status, body.detail];
  };

  expect(await transfer("nobody")).toEqual([
    422,
    'to: "nobody" is not a voter: choose one listed by GetCluster',
  ]);
  expect(await transfer(leader)).toEqual([
    422,
    `to: ${leader} is already the leader: choose another voter`,
  ]);
});

test("an unhandled type is rejected with the list of known types", async () => {
  const { status, body } = await mesh.http.call<ProblemView>("POST", "/tasks", { type: "proces" });

  expect(status).toBe(422);
  expect(body.detail).toMatch(
    /^no active worker handles type "proces": known types: .*\bprocess\b/,
  );
});

test.each(["/tasks", "/tasks/batch"])(
  "POST %s rejects wait and names the request that supports it",
  async (path) => {
    const { status, body } = await mesh.http.call<ProblemView>("POST", `${path}?wait=10`, {
      type: "process",
    });

    expect(status).toBe(422);
    expect(body.detail).toContain("GET /tasks/{id}?wait=");
  },
);

test.each([
  [3_600_000, 422],
  ["1970-01-01T01:00Z", 422],
  [0, 201],
  [1_700_000_000, 201],
])("runAt %j gets the status %d", async (runAt, status) => {
  expect(await mesh.http.call("POST", "/tasks", { type: "process", runAt })).toMatchObject({
    status,
  });
});
