// Tests that a peer that sends invalid Raft messages is disconnected with a reason, without affecting a real
// three-node mesh.
import { credentials, type ServiceError, status } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import {
  type ExchangeRequest,
  type RaftMessage,
  RaftServiceClient,
} from "../../../src/gen/raft/v1/raft.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh({ raft: { electionTicks: 150 } });
});
afterAll(() => mesh.close(), 60_000);

async function sendUntilDisconnected(message: Partial<RaftMessage>): Promise<ServiceError> {
  const { meshId } = await mesh.http.cluster();
  const client = new RaftServiceClient(mesh.addressOf("n1"), credentials.createInsecure());
  const stream = client.exchange();
  let error: ServiceError | undefined;
  stream.on("data", () => undefined);
  stream.on("error", (streamError: ServiceError) => (error = streamError));
  const envelope = { from: "n2", to: "n1", term: 1, admittedAt: 0, kind: undefined };
  const request: ExchangeRequest = {
    ...{ meshId, introduction: undefined, clock: undefined },
    messages: [{ ...envelope, ...message }],
  };
  stream.write(request);
  const found = await waitFor("the node has closed the stream with an error", () => error);
  client.close();
  return found;
}

describe("a peer that sends invalid messages", () => {
  const logPosition = { prevLogIndex: 0, prevLogTerm: 0, leaderCommit: 0 };
  const emptyEntry = { term: 0, kind: 0, data: Buffer.alloc(0) };
  test.each<[string, Partial<RaftMessage>, string]>([
    ["a message without a kind", {}, "no known kind"],
    [
      "an implausibly large term",
      { term: 2 ** 52, kind: { $case: "timeoutNow", value: {} } },
      "term",
    ],
    [
      "a malformed membership entry",
      {
        term: 1_000,
        kind: {
          $case: "appendRequest",
          value: { ...logPosition, entries: [{ term: 1, kind: 3, data: Buffer.from("{") }] },
        },
      },
      "membership entry",
    ],
    [
      "more entries than fit in memory",
      {
        kind: {
          $case: "appendRequest",
          value: { ...logPosition, entries: Array.from({ length: 1_100_000 }, () => emptyEntry) },
        },
      },
      "more than 256 MiB of memory",
    ],
  ])("is disconnected for %s, and the mesh is unaffected", async (_name, message, reason) => {
    const leader = await mesh.leader();
    const term = mesh.termOf(leader);

    const error = await sendUntilDisconnected(message);

    expect(error).toMatchObject({ code: status.INVALID_ARGUMENT });
    expect(error.details).toContain(reason);
    const { id } = await mesh.http.submit({ type: "note" });
    expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
    expect([mesh.currentLeader(), mesh.termOf(leader)]).toEqual([leader, term]);
  });
});
