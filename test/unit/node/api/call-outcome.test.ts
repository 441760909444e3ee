import { Metadata, type ServiceError, status } from "@grpc/grpc-js";
import { describe, expect, test } from "vitest";

import { failureOf, reasonOf } from "../../../../src/rpc/transport/call-outcome.js";
import { PROBLEM_METADATA_KEY, statusFrom } from "../../../../src/rpc/transport/status.js";
import { QueueError, type QueueErrorCode } from "../../../../src/contract/errors.js";
import { RecordingLog } from "../../../support/node/api/support.js";

/** A status without a Problem, as sent by gRPC itself, a proxy or an incompatible version. */
function bareStatus(code: status, metadata = new Metadata()): ServiceError {
  return Object.assign(new Error(status[code]), { code, details: status[code], metadata });
}

function nodeError(code: QueueErrorCode): ServiceError {
  const statusObject = statusFrom(new QueueError(code, "told so"), new RecordingLog(), "/a/B");
  return Object.assign(new Error(statusObject.details), statusObject);
}

describe("a failed call", () => {
  test.each([
    [status.UNAVAILABLE, "lost"],
    [status.DEADLINE_EXCEEDED, "lost"],
    [status.CANCELLED, "lost"],
    [status.ABORTED, "lost"],
    [status.UNKNOWN, "lost"],
    [status.INTERNAL, "lost"],
    [status.DATA_LOSS, "lost"],
    [status.UNIMPLEMENTED, "refused"],
    [status.UNAUTHENTICATED, "refused"],
    [status.PERMISSION_DENIED, "refused"],
    [status.INVALID_ARGUMENT, "refused"],
    [status.RESOURCE_EXHAUSTED, "refused"],
  ])("with status %i and no Problem is classified as %s", (code, kind) => {
    expect(failureOf(bareStatus(code)).kind).toBe(kind);
  });

  test.each<[QueueErrorCode, string]>([
    ["not_leader", "not-done"],
    ["no_leader", "not-done"],
    ["outcome_unknown", "lost"],
    ["overloaded", "refused"],
    ["redis_unavailable", "refused"],
    ["already_ended", "refused"],
    ["invalid_field", "refused"],
  ])("is classified the same for remote and local errors: %s is %s", (code, kind) => {
    expect(failureOf(nodeError(code)).kind).toBe(kind);
    expect(failureOf(new QueueError(code, "told so")).kind).toBe(kind);
  });

  test("may have taken effect if its Problem cannot be decoded", () => {
    const metadata = new Metadata();
    metadata.set(PROBLEM_METADATA_KEY, Buffer.from([0xff]));
    expect(failureOf(bareStatus(status.ABORTED, metadata)).kind).toBe("lost");
  });

  test("with a local exception is masked as internal and not retried", () => {
    const failure = failureOf(new TypeError("a secret"));
    expect(failure).toMatchObject({ kind: "refused", problem: { code: "internal" } });
    expect(JSON.stringify(failure)).not.toContain("secret");
  });

  test("is described by the node's message if there is one", () => {
    expect(reasonOf(nodeError("not_found"))).toBe("told so");
    expect(reasonOf(bareStatus(status.UNAVAILABLE))).toBe("UNAVAILABLE");
    expect(reasonOf(new Error("no connection"))).toBe("no connection");
  });
});
