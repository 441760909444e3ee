import { Metadata, status } from "@grpc/grpc-js";
import { isValid } from "ulid";
import { describe, expect, test, vi } from "vitest";

import { problemOf } from "../../../../src/rpc/transport/status.js";
import {
  ListTasksRequest,
  WatchTasksRequest,
  type WatchTasksResponse,
} from "../../../../src/gen/mesh/v1/task_service.js";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import {
  call,
  failureOf,
  startNode,
  submissionOf,
  submit,
} from "../../../support/node/api/support.js";

async function startLeader() {
  const node = await startNode();
  node.leadership.become({ kind: "self" });
  return node;
}

const changeOf = (id: string): WatchTasksResponse => ({
  id,
  status: TaskStatus.PENDING,
  index: 1,
  atMs: 2,
  workerId: "",
  attempt: 0,
  type: "process",
  queue: "default",
  position: 0,
  ended: undefined,
  changes: [],
});
const WATCH_ALL = WatchTasksRequest.decode(new Uint8Array());

describe("TaskService on the leader", () => {
  test("assigns an id to a submission and returns the task", async () => {
    const leader = await startLeader();
    const { task, created } = await submit(leader, { data: '"Hello World"' });
    expect(created).toBe(true);
    expect(isValid(task?.id ?? "")).toBe(true);
    expect(task?.data).toBe('"Hello World"');
  });

  test("batches submissions from one event loop turn, and returns each its own task", async () => {
    const leader = await startLeader();
    await submit(leader);
    const before = leader.queue.submitCalls.length;
    const responses = await Promise.all(
      Array.from({ length: 200 }, (_, n) => submit(leader, { data: String(n) })),
    );
    expect(responses.map(({ task }) => task?.data)).toEqual(
      Array.from({ length: 200 }, (_, n) => String(n)),
    );
    const calls = leader.queue.submitCalls.slice(before);
    expect(calls.length).toBeLessThan(50);
    expect(calls.flatMap(({ items }) => items)).toHaveLength(200);
  });

  test("rejects only the invalid submission in a batch", async () => {
    const leader = await startLeader();
    const [good, bad] = await Promise.allSettled([
      submit(leader),
      submit(leader, { type: "refused" }),
    ]);
    expect(good.status).toBe("fulfilled");
    if (bad.status !== "rejected") throw new Error("a rejection was expected");
    expect(problemOf(bad.reason)).toMatchObject({ code: "unknown_type", field: "type" });
  });

  test("treats a submission with a caller-chosen id as a possible resend", async () => {
    const leader = await startLeader();
    const id = "01ARZ3NDEKTSV4RRFFQ69G5FAV";
    expect(await submit(leader, { id })).toMatchObject({ created: true });
    expect(await submit(leader, { id })).toMatchObject({ created: false });
    expect(leader.queue.submitCalls.every(({ resend }) => resend)).toBe(true);
    expect(leader.queue.storedTasks.size).toBe(1);
  });

  test("returns one result per batch item, in order", async () => {
    const leader = await startLeader();
    const { results } = await call(leader.tasks.submitTasks.bind(leader.tasks), {
      items: [submissionOf(), submissionOf({ type: "refused" }), submissionOf()],
      resend: false,
    });
    expect(results.map(({ outcome }) => outcome?.$case)).toEqual([
      "submitted",
      "refused",
      "submitted",
    ]);
  });

  test("rejects a batch of more than 10,000 items and stores nothing", async () => {
    const leader = await startLeader();
    const items = Array.from({ length: 10_001 }, () => submissionOf());
    const error = await failureOf(
      call(leader.tasks.submitTasks.bind(leader.tasks), { items, resend: false }),
    );
    expect(error.code).toBe(status.INVALID_ARGUMENT);
    expect(problemOf(error)).toMatchObject({ code: "too_many_items", httpStatus: 422 });
    expect(leader.queue.storedTasks.size).toBe(0);
  });

  test("accepts a batch of several megabytes", async () => {
    const leader = await startLeader();
    const data = JSON.stringify("x".repeat(1_000));
    const { results } = await call(leader.tasks.submitTasks.bind(leader.tasks), {
      items: Array.from({ length: 8_000 }, () => submissionOf({ data })),
      resend: false,
    });
    expect(results).toHaveLength(8_000);
  });

  test("returns NOT_FOUND with a Problem for an unknown id", async () => {
    const leader = await startLeader();
    const request = { id: "nope", waitMs: 0, linearizable: false, minIndex: 0 };
    const error = await failureOf(call(leader.tasks.getTask.bind(leader.tasks), request));
    expect(error.code).toBe(status.NOT_FOUND);
    expect(problemOf(error)).toMatchObject({ code: "not_found", httpStatus: 404 });
  });

  test("masks an error that is not a QueueError", async () => {
    const leader = await startLeader();
    leader.queue.list = () => Promise.reject(new Error("the secret path /etc/x"));
    const request = ListTasksRequest.decode(new Uint8Array());
    const error = await failureOf(call(leader.tasks.listTasks.bind(leader.tasks), request));
    expect(error.code).toBe(status.INTERNAL);
    expect(error.message).not.toContain("secret");
    expect(leader.log.errors).toHaveLength(1);
  });

  test.each([
    ["disconnects", "cancel"],
    ["reaches its deadline", "deadline"],
  ])("aborts a read whose caller %s", async (_name, trigger) => {
    const leader = await startLeader();
    let signal: AbortSignal | undefined;
    leader.queue.get = (_request, readSignal) => {
      signal = readSignal;
      return new Promise((_resolve, reject) => {
        readSignal.addEventListener("abort", () => reject(new Error("the read was aborted")));
      });
    };
    const request = { id: "x", waitMs: 60_000, linearizable: false, minIndex: 0 };
    const deadline = Date.now() + (trigger === "deadline" ? 200 : 60_000);
    const pending = leader.tasks.getTask(request, new Metadata(), { deadline }, () => undefined);
    await vi.waitFor(() => expect(signal).toBeDefined());
    if (trigger === "cancel") pending.cancel();
    await vi.waitFor(() => expect(signal?.aborted).toBe(true));
    expect(leader.log.errors).toEqual([]);
  });

  test("cancels and retries", async () => {
    const leader = await startLeader();
    await call(leader.tasks.cancelTask.bind(leader.tasks), { id: "a" });
    const { task } = await call(leader.tasks.retryTask.bind(leader.tasks), { id: "b" });
    expect(task?.id).toBe("b");
    expect(leader.queue.calls).toEqual(["cancel a", "retry b"]);
  });
});

describe("WatchTasks", () => {
  test("sends changes in order until the source ends", async () => {
    const node = await startNode();
    node.queue.watch = async function* () {
      for (const id of ["a", "b", "c"]) yield await Promise.resolve(changeOf(id));
    };
    const seen: string[] = [];
    for await (const { id } of node.tasks.watchTasks(
      WATCH_ALL,
    ) as AsyncIterable<WatchTasksResponse>) {
      seen.push(id);
    }
    expect(seen).toEqual(["a", "b", "c"]);
  });

  test("aborts its source when the watcher cancels", async () => {
    const node = await startNode();
    let isSourceAborted = false;
    node.queue.watch = async function* (_request, signal) {
      yield changeOf("a");
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      isSourceAborted = true;
    };
    const watchStream = node.tasks.watchTasks(WATCH_ALL);
    watchStream.on("error", () => undefined);
    await new Promise((resolve) => watchStream.once("data", resolve));
    watchStream.cancel();
    await vi.waitFor(() => expect(isSourceAborted).toBe(true));
  });

  test("applies backpressure for a slow watcher", async () => {
    const node = await startNode();
    let produced = 0;
    node.queue.watch = async function* () {
      for (; produced < 1_000_000; produced += 1) {
        yield await Promise.resolve({ ...changeOf("x"), queue: "q".repeat(10_000) });
      }
    };
    const watchStream = node.tasks.watchTasks(WATCH_ALL);
    watchStream.on("error", () => undefined);
    await new Promise((resolve) => watchStream.once("readable", resolve));
    let last = -1;
    await vi.waitFor(
      () => {
        const isStalled = produced === last;
        last = produced;
        expect(isStalled).toBe(true);
      },
      { interval: 100 },
    );
    expect(produced).toBeLessThan(100);
    watchStream.cancel();
  });

  test("ends with the status of the error that its source throws", async () => {
    const node = await startNode();
    const { QueueError } = await import("../../../../src/contract/errors.js");
    node.queue.watch = async function* () {
      yield await Promise.resolve(changeOf("a"));
      throw new QueueError("redis_unavailable", "Redis is down");
    };
    const watchStream = node.tasks.watchTasks(WATCH_ALL);
    watchStream.resume();
    const error = await new Promise((resolve) => watchStream.once("error", resolve));
    expect(problemOf(error)).toMatchObject({ code: "redis_unavailable" });
  });
});
