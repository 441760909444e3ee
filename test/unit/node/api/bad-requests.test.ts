// Tests that caller errors return INVALID_ARGUMENT. INTERNAL and UNKNOWN are reserved for node faults.
import { Client, credentials, type ServiceError, status } from "@grpc/grpc-js";
import { describe, expect, test } from "vitest";

import { createMembershipService } from "../../../../src/node/api/peers/membership-service.js";
import { problemOf } from "../../../../src/rpc/transport/status.js";
import { JoinMeshRequest } from "../../../../src/gen/mesh/v1/membership_service.js";
import { TaskServiceService } from "../../../../src/gen/mesh/v1/task_service.js";
import {
  afterTest,
  call,
  failureOf,
  startNode,
  type TestNode,
} from "../../../support/node/api/support.js";

/**
 * Field 4 set to 2^64 - 1, which exceeds the safe integer range. It is min_index in GetTaskRequest and
 * from_index in WatchTasksRequest.
 */
const HUGE_INDEX = Buffer.from([0x20, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1]);
const TRUNCATED = Buffer.from([0x0a, 200]);
/** Field 1, the id, containing one byte that is not valid UTF-8. */
const INVALID_UTF8 = Buffer.from([0x0a, 1, 0xff]);
/** A lone surrogate, as some encoders write it. */
const LONE_SURROGATE = Buffer.from([0x0a, 3, 0xed, 0xa0, 0x80]);

function rawClient(node: TestNode): Client {
  const client = new Client(node.address, credentials.createInsecure());
  afterTest(() => {
    client.close();
    return Promise.resolve();
  });
  return client;
}

const identity = (bytes: Buffer): Buffer => bytes;

function unaryError(node: TestNode, path: string, bytes: Buffer): Promise<ServiceError> {
  return new Promise((resolve, reject) => {
    rawClient(node).makeUnaryRequest(path, identity, identity, bytes, (error) => {
      if (error === null) reject(new Error("the call unexpectedly succeeded"));
      else resolve(error);
    });
  });
}

describe("a request that cannot be decoded", () => {
  test.each([
    ["a number that is too large", HUGE_INDEX, "MAX_SAFE_INTEGER"],
    ["a truncated message", TRUNCATED, "the request cannot be read"],
    ["text that is not valid UTF-8", INVALID_UTF8, "it contains a string that is not valid UTF-8"],
    ["a lone surrogate", LONE_SURROGATE, "it contains a string that is not valid UTF-8"],
  ])("is rejected with INVALID_ARGUMENT: %s", async (_name, bytes, details) => {
    const node = await startNode();

    const error = await unaryError(node, TaskServiceService.getTask.path, bytes);

    expect(error.code).toBe(status.INVALID_ARGUMENT);
    expect(error.details).toContain(details);
    expect(problemOf(error)).toMatchObject({ code: "invalid_field", httpStatus: 422 });
    expect(node.log.errors).toEqual([]);
  });

  test("fails a stream with the same status", async () => {
    const node = await startNode();
    const stream = rawClient(node).makeServerStreamRequest(
      TaskServiceService.watchTasks.path,
      identity,
      identity,
      HUGE_INDEX,
    );

    const error = await new Promise<ServiceError>((resolve) => {
      stream.on("error", resolve).resume();
    });

    expect(error.code).toBe(status.INVALID_ARGUMENT);
  });
});

test.each(["getTask", "cancelTask", "retryTask", "whyTask", "listTaskLogs"] as const)(
  "%s without an id reports that it is required",
  async (method) => {
    const node = await startNode();
    node.leadership.become({ kind: "self" });

    const error = await unaryError(node, TaskServiceService[method].path, Buffer.alloc(0));

    expect(error.code).toBe(status.INVALID_ARGUMENT);
    expect(error.details).toBe("id is required");
    expect(node.queue.calls).toEqual([]);
  },
);

test("an error that a method throws synchronously is returned as a normal status", async () => {
  const node = await startNode();
  const service = createMembershipService({
    meshId: "m1",
    admissions: { join: () => Promise.reject(new Error("unexpected call")) },
    forwarder: { run: () => Promise.reject(new Error("unexpected call")) } as never,
    log: node.log,
  });

  const error = await failureOf(
    call((request, _metadata, _options, callback) => {
      Reflect.apply(service.joinMesh, undefined, [
        { request, once: () => undefined, getDeadline: () => Infinity, getPath: () => "" },
        callback,
      ]);
      return {} as never;
    }, JoinMeshRequest.decode(new Uint8Array())),
  );

  expect(error.code).toBe(status.INVALID_ARGUMENT);
  expect(error.details).toBe("this node belongs to mesh m1");
});
