// Tests handlers' calls to the mesh. They are retried automatically.
import { ulid } from "ulid";
import { describe, expect, test } from "vitest";
import { Task, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { SyncWorkflowResponse } from "../../../../src/gen/mesh/v1/workflow.js";
import { HandlerCalls, type MeshAccess } from "../../../../src/worker/agent/handler-calls.js";
import { QueueError } from "../../../../src/contract/errors.js";
import type { ChildRequest } from "../../../../src/worker/attempts/mesh-requests.js";
import { assignmentOf, NO_ACCESS } from "../../../support/worker/support.js";

const NO_TASK = Task.decode(new Uint8Array());
const liveSignal = (): AbortSignal => new AbortController().signal;
const child = (overrides: Partial<ChildRequest> = {}): ChildRequest => ({
  ...{ kind: "submit", type: "resize", dataJson: "1", optionsJson: "{}" },
  ...{ id: ulid(), key: undefined, origin: { scope: "", digest: "d", isKeyed: false } },
  ...overrides,
});

/** A fake mesh that fails with each of `rejections` in turn, and then accepts every submission. */
function fakeMesh(...rejections: QueueError[]) {
  const submitted: SubmitTaskRequest[] = [];
  const submit: MeshAccess["submit"] = (request) => {
    submitted.push(request);
    const rejection = rejections.shift();
    if (rejection !== undefined) return Promise.reject(rejection);
    return Promise.resolve({ task: { ...NO_TASK, id: request.id }, created: true, index: 1 });
  };
  return { submitted, calls: new HandlerCalls({ ...NO_ACCESS, submit }) };
}

describe("a child", () => {
  test("is traced under its parent's attempt and keeps its options", async () => {
    const { submitted, calls } = fakeMesh();
    const traceId = "0af7651916cd43dd8448eb211c80319c";
    const traceparent = `00-${traceId}-b7ad6b7169203331-01`;
    const runAt = "2030-01-31T12:00:00.000Z";

    const request = child({ optionsJson: JSON.stringify({ runAt, queue: "images" }) });
    await calls.handle(assignmentOf("p", { taskId: ulid(), traceparent }), request, liveSignal());

    expect(submitted[0]).toMatchObject({ runAtMs: Date.parse(runAt), queue: "images" });
    expect(submitted[0]?.traceparent).toMatch(new RegExp(`^00-${traceId}-(?!b7ad6b7169203331)`));
  });

  test("inherits the tracestate of its parent", async () => {
    const { submitted, calls } = fakeMesh();
    const traceparent = `00-${"a".repeat(32)}-b7ad6b7169203331-01`;

    await calls.handle(
      assignmentOf("p", { taskId: ulid(), traceparent, tracestate: "a=1" }),
      child(),
      liveSignal(),
    );

    expect(submitted[0]?.tracestate).toBe("a=1");
  });

  test.each([{ runAt: new Date("soon") }, { delayMs: Number.NaN }])(
    "is rejected, not run immediately, with %o",
    async (options) => {
      const request = child({ optionsJson: JSON.stringify(options) });

      const response = await fakeMesh().calls.handle(
        assignmentOf("p", { taskId: ulid() }),
        request,
        liveSignal(),
      );

      expect(response).toMatchObject({ kind: "refused", field: Object.keys(options)[0] });
    },
  );

  test("is resent with the same id while there is no leader", async () => {
    const { submitted, calls } = fakeMesh(new QueueError("no_leader", "none"));

    const response = await calls.handle(
      assignmentOf("p", { taskId: ulid() }),
      child(),
      liveSignal(),
    );

    expect(submitted).toHaveLength(2);
    expect(response).toEqual({ kind: "submitted", id: submitted[0]?.id });
    expect(submitted[1]?.id).toBe(submitted[0]?.id);
  });

  test("that finished and was removed is not created again", async () => {
    const { submitted, calls } = fakeMesh(new QueueError("gone", "removed since"));

    const response = await calls.handle(
      assignmentOf("p", { taskId: ulid() }),
      child(),
      liveSignal(),
    );

    expect(response).toEqual({ kind: "submitted", id: submitted[0]?.id });
    expect(submitted).toHaveLength(1);
  });

  test("is rejected with the invalid field's name, locally if possible", async () => {
    const { submitted, calls } = fakeMesh(new QueueError("unknown_type", "no", { field: "type" }));
    const task = assignmentOf("p", { taskId: ulid() });

    const unknown = await calls.handle(task, child(), liveSignal());
    const invalid = await calls.handle(task, child({ optionsJson: '{"queue":1}' }), liveSignal());

    expect(unknown).toMatchObject({ kind: "refused", code: "unknown_type", field: "type" });
    expect(invalid).toMatchObject({ kind: "refused", code: "invalid_field", field: "queue" });
    expect(submitted).toHaveLength(1);
  });
});

test("results are in the order of the after option, are limited to 64 MiB and mark removed tasks as gone", async () => {
  const result = JSON.stringify("x".repeat(16_000_000));
  const after = ["a", "gone", "b", "c", "d", "e"];
  const minIndexes: number[] = [];
  const calls = new HandlerCalls({
    ...NO_ACCESS,
    listResults: ({ cursor, minIndex }) => {
      minIndexes.push(minIndex);
      const id = cursor || "a";
      const outcome = id === "gone" ? {} : { status: TaskStatus.COMPLETED, result };
      const nextCursor = after[after.indexOf(id) + 1] ?? "";
      return Promise.resolve({ results: [{ ...NO_TASK, id, ...outcome }], nextCursor });
    },
  });
  const task = assignmentOf("p", { fence: 8, after });

  const response = await calls.handle(task, { kind: "results" }, liveSignal());

  expect(response).toEqual({
    kind: "results",
    results: [
      { id: "a", status: "completed", resultJson: result, isLeftOut: false },
      { id: "gone", status: "gone", resultJson: "", isLeftOut: false },
      { id: "b", status: "completed", resultJson: result, isLeftOut: false },
      { id: "c", status: "completed", resultJson: result, isLeftOut: false },
      { id: "d", status: "completed", resultJson: result, isLeftOut: false },
      { id: "e", status: "completed", resultJson: "", isLeftOut: true },
    ],
  });
  expect(new Set(minIndexes)).toEqual(new Set([8]));
});

test("a journal is read in all its pages, and the first read shows that the mesh stores journals", async () => {
  const page = SyncWorkflowResponse.decode(new Uint8Array());
  const calls = new HandlerCalls({
    ...NO_ACCESS,
    syncWorkflow: ({ cursor }) =>
      Promise.resolve({
        ...page,
        events: [{ slot: cursor, name: "e", value: "", atMs: 0 }],
        ...(cursor === "" && { nextCursor: "2", nowMs: 7 }),
      }),
  });

  const response = await calls.handle(
    assignmentOf("p"),
    { kind: "sync", isRefresh: false },
    liveSignal(),
  );

  expect(response).toMatchObject({ state: { nowMs: 7, events: [{ slot: "" }, { slot: "2" }] } });
});
