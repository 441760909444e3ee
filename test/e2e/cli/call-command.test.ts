// Tests `taskmesh call` as a child process, against a node's gRPC server.
import { beforeAll, describe, expect, test } from "vitest";
import { WatchTasksResponse } from "../../../src/gen/mesh/v1/task_service.js";
import { startNode } from "../../support/node/api/support.js";
import { buildCli, cli } from "../../support/built-cli.js";

beforeAll(() => buildCli(), 120_000);

describe("taskmesh call", () => {
  test("lists every method with its request and response types", async () => {
    const { code, stdout } = await cli(["call"]);

    expect(code).toBe(0);
    const lines = stdout.trimEnd().split("\n");
    expect(lines).toEqual(
      expect.arrayContaining([
        "mesh.v1.TaskService/GetTask (GetTaskRequest) → GetTaskResponse",
        "mesh.v1.TaskService/WatchTasks (WatchTasksRequest) → stream WatchTasksResponse",
        "raft.v1.RaftService/Exchange (stream ExchangeRequest) → stream ExchangeResponse",
      ]),
    );
    expect(lines).toEqual([...lines].sort());
    const names = JSON.parse((await cli(["call", "--json"])).stdout) as string[];
    expect(names).toEqual(lines.map((line) => line.split(" ")[0]));
  });

  test("sends and prints JSON with camelCase field names", async () => {
    const { address, leadership, queue } = await startNode();
    leadership.become({ kind: "self" });
    const request = { type: "process", data: '"hi"', priority: 3, delayMs: 5, requires: ["gpu"] };

    const { stdout, stderr } = await call(address, "SubmitTask", JSON.stringify(request));

    expect(stderr).toBe("");
    expect(queue.submitCalls).toMatchObject([{ items: [request] }]);
    expect(JSON.parse(stdout)).toMatchObject({ task: { status: "TASK_STATUS_PENDING" } });
  });

  test("prints each streamed response on its own line", async () => {
    const { address, queue } = await startNode();
    const change = WatchTasksResponse.decode(new Uint8Array());
    queue.watch = async function* ({ fromIndex }) {
      for (const id of ["a", "b"])
        yield await Promise.resolve({ ...change, id, index: fromIndex ?? 0 });
    };

    const { code, stdout } = await call(address, "WatchTasks", '{"fromIndex":"7"}');

    expect(code).toBe(0);
    const responses = stdout
      .trimEnd()
      .split("\n")
      .map((line) => JSON.parse(line) as unknown);
    expect(responses).toMatchObject([
      { id: "a", index: "7" },
      { id: "b", index: "7" },
    ]);
  });

  test("prints the status of a rejected call and exits with 1", async () => {
    const { address } = await startNode();

    const { code, stderr } = await call(address, "GetTask", '{"id":"01TASK"}');

    expect([code, stderr]).toEqual([
      1,
      `taskmesh: ${address} returned NOT_FOUND: no task 01TASK\n`,
    ]);
  });

  test.each([
    ["Nothing", "{}", "unknown method mesh.v1.TaskService/Nothing"],
    ["GetTask", "{", "invalid request:"],
    ["GetTask", "[]", "invalid request: expected a JSON object"],
    ["GetTask", '{"ids":"x"}', "invalid request: ids is unknown or has the wrong type"],
    ["SubmitTask", '{"priority":"high"}', "invalid request: priority is unknown"],
    ["SubmitTask", '{"backoff":{"type":"SLOW"}}', "invalid request: backoff.type is unknown"],
    ["SubmitTask", '{"requires":[["x"]]}', "invalid request: requires.0 is unknown"],
  ])("rejects %s %s before sending anything", async (method, request, reason) => {
    const { code, stderr } = await call("127.0.0.1:1", method, request);

    expect(code).toBe(2);
    expect(stderr).toContain(reason);
  });

  test("reports an unreachable node", async () => {
    const { code, stderr } = await call("127.0.0.1:1", "GetTask", "{}");

    expect([code, stderr]).toEqual([
      1,
      "taskmesh: cannot reach a node at 127.0.0.1:1: start the mesh, or specify another with --node\n",
    ]);
  });
});

function call(address: string, method: string, request: string) {
  return cli(["call", `mesh.v1.TaskService/${method}`, request, "--node", address]);
}
