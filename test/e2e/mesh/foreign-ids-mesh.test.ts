// Tests that knowing another caller's worker or operation ID grants no access.
import { credentials, Metadata } from "@grpc/grpc-js";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { TaskToRun } from "../../../src/gen/mesh/v1/external_worker_service.js";
import { ScheduleServiceClient } from "../../../src/gen/mesh/v1/schedule_service.js";
import { SubmitTaskRequest, TaskServiceClient } from "../../../src/gen/mesh/v1/task_service.js";
import { RawWorker } from "../../support/raw-worker.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const tokens = new TestTokens();
const unscopedToken = tokens.add("all", "operate");
const mailToken = tokens.add("mail", "operate:mail");
let mesh: TestMesh;
const workers: RawWorker[] = [];

beforeAll(async () => {
  mesh = await startMesh({ tokens });
});
afterAll(async () => {
  for (const rawWorker of workers) rawWorker.close();
  await mesh.close();
  tokens.remove();
});

function connectRawWorker(node: string, token: string, assigned: TaskToRun[] = []): RawWorker {
  const raw = new RawWorker(mesh.addressOf(node), (task) => void assigned.push(task), token);
  workers.push(raw);
  return raw;
}

test.each(["n1", "n2"])(
  "a caller with a narrower scope cannot take over a worker's session at %s",
  async (node) => {
    const type = `secret-${node}`;
    const session = `session${node}`;
    const assigned: TaskToRun[] = [];
    const honest = connectRawWorker("n1", unscopedToken, assigned);
    honest.hello({ session, types: [type] });
    await waitFor("the worker has received its welcome", () => honest.received.length > 0);
    honest.startKeepalives();
    await waitFor("the leader knows the worker and its type", () =>
      honest.received.some(({ $case }) => $case === "lease"),
    );
    const { id } = await mesh.http.submit({ type, queue: "reports", data: "secret" });
    await waitFor("the worker has received the task", () => assigned.length === 1);
    await waitFor(
      "the task is reported as running",
      async () => (await mesh.http.task(id)).status === "running",
    );

    const stolen: TaskToRun[] = [];
    const thief = connectRawWorker(node, mailToken, stolen);
    thief.hello({ session, types: [type], attachment: 9 });
    await waitFor("the second worker is rejected", () => thief.streamError !== undefined);

    expect(thief.streamError?.details).toContain("start a new session");
    expect(stolen).toEqual([]);
    expect(honest.streamError).toBeUndefined();
    for (const task of assigned) honest.report(task, { $case: "result", value: "1" });
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "completed", result: 1 });
  },
);

function metadataWithToken(token: string): Metadata {
  const metadata = new Metadata();
  metadata.set("authorization", `Bearer ${token}`);
  return metadata;
}

function removeSchedule(name: string, token: string, id = `tidy-${name}`): Promise<string> {
  const client = new ScheduleServiceClient(mesh.addressOf("n1"), credentials.createInsecure());
  const operation = { id, expiresAtMs: Date.now() + 60_000, fingerprint: "" };
  return new Promise((resolve) => {
    client.deleteSchedule({ name, operation }, metadataWithToken(token), (error, response) => {
      client.close();
      resolve(error?.details ?? JSON.stringify(response));
    });
  });
}

test("an operation ID does not return another caller's response", async () => {
  const putSchedule = async (name: string, queue: string): Promise<void> => {
    const task = { type: "process", queue, data: "secret" };
    await mesh.http.expectOk("PUT", `/schedules/${name}`, { cron: "0 0 1 1 *", task });
  };
  await putSchedule("gone", "reports");

  expect(await removeSchedule("gone", unscopedToken)).toContain("secret");
  expect(await removeSchedule("gone", mailToken)).toBe("there is no schedule gone");
  // The caller's own repeated call is still deduplicated.
  await putSchedule("his", "mail");
  const [first, second] = [
    await removeSchedule("his", mailToken),
    await removeSchedule("his", mailToken),
  ];
  expect([first, second]).toEqual([expect.stringContaining("secret"), first]);
  for (const token of [unscopedToken, mailToken]) {
    expect(await removeSchedule("his", token, "two\nlines")).toContain("plain characters");
  }
});

/** Returns the new task's parent, or the error message. */
function submitAs(token: string, fields: Partial<SubmitTaskRequest>): Promise<string | undefined> {
  const client = new TaskServiceClient(mesh.addressOf("n1"), credentials.createInsecure());
  const defaults = SubmitTaskRequest.decode(new Uint8Array());
  const request = { ...defaults, type: "process", queue: "mail", ...fields };
  return new Promise((resolve) => {
    client.submitTask(request, metadataWithToken(token), (error, response) => {
      client.close();
      resolve(error?.details ?? response.task?.parent);
    });
  });
}

const UNKNOWN_ID = "01JD3V7Z8Q4W2N6T5R9XKBMCFA";

test("a parent in another queue is treated as nonexistent", async () => {
  const foreign = await mesh.http.submit({ type: "process", queue: "reports" });

  expect(await submitAs(mailToken, { parent: foreign.id })).toBe(foreign.id);
  expect(await submitAs(mailToken, { parent: UNKNOWN_ID })).toBe(UNKNOWN_ID);
});

test.each<[string, Partial<SubmitTaskRequest>]>([
  ["with valid fields", {}],
  ["with another invalid field", { type: "" }],
  ["of an unknown type", { type: "none such" }],
])(
  "a submission %s that depends on a task in another queue sees it as nonexistent",
  async (_name, fields) => {
    const { id } = await mesh.http.submit({ type: "process", queue: "reports" });
    const responseFor = async (after: string): Promise<string | undefined> =>
      (await submitAs(mailToken, { ...fields, after: [after] }))?.replaceAll(after, "it");

    expect(await responseFor(id)).toBe(await responseFor(UNKNOWN_ID));
    expect(await responseFor(id)).not.toBe("");
  },
);
