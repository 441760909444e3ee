// Tests that ill-formed text is rejected everywhere in an HTTP request, and that well-formed text is preserved,
// so that distinct keys stay distinct.
import { request as httpRequest } from "node:http";
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;
beforeAll(async () => {
  mesh = await FakeMesh.start();
});
afterAll(() => mesh.close());
beforeEach(() => mesh.tasks.clear());

/** Sends raw bytes, and repeats a header for each of its values. */
async function send(
  method: string,
  path: string,
  body: string,
  headers: Readonly<Record<string, string | string[]>> = {},
) {
  const { hostname, port } = new URL(await mesh.listen());
  return new Promise<{ status: number; body: Record<string, unknown> }>((resolve, reject) => {
    const allHeaders = { "content-type": "application/json", ...headers };
    const request = httpRequest(
      { host: hostname, port, path, method, headers: allHeaders },
      (response) => {
        const chunks: Buffer[] = [];
        response.on("data", (chunk: Buffer) => chunks.push(chunk));
        response.on("end", () => {
          const text = Buffer.concat(chunks).toString();
          const status = response.statusCode ?? 0;
          resolve({ status, body: JSON.parse(text) as Record<string, unknown> });
        });
      },
    );
    request.on("error", reject);
    // With a string body, Node.js would write the headers in the body's encoding.
    request.end(Buffer.from(body));
  });
}

const submitWithKey = (key: string | string[]) =>
  send("POST", "/tasks", '{"type":"process"}', { "idempotency-key": key });

/** Encodes UTF-8 for a header as a client does, with one character per byte. */
const asHeader = (text: string): string => Buffer.from(text).toString("latin1");

describe("an unpaired surrogate", () => {
  it.each([
    ["idempotencyKey", '{"type":"process","idempotencyKey":"x\\ud800"}'],
    ["uniqueKey", '{"type":"process","uniqueKey":"x\\ud801"}'],
    ["type", '{"type":"\\udfff"}'],
    ["requires.1", '{"type":"process","requires":["a","\\ud800"]}'],
    ["data.a.0", '{"type":"process","data":{"a":["\\ud800"]}}'],
    ["data.\uFFFD", '{"type":"process","data":{"\\ud800":1}}'],
  ])("returns 422 naming %s", async (field, task) => {
    const { status, body } = await send("POST", "/tasks", task);

    expect([status, body["code"], body["field"]]).toEqual([422, "invalid_field", field]);
    expect(mesh.tasks.size).toBe(0);
  });

  it("returns 422 in a schedule", async () => {
    const schedule = '{"cron":"* * * * *","task":{"type":"process","data":"\\ud800"}}';

    const { status, body } = await send("PUT", "/schedules/s", schedule);

    expect([status, body["field"]]).toEqual([422, "task.data"]);
  });

  it("fails only its own item in a batch", async () => {
    const { body } = await send(
      "POST",
      "/tasks/batch",
      '[{"type":"process"},{"type":"process","data":"\\ud800"}]',
    );

    expect(body["results"]).toMatchObject([
      { task: { type: "process" } },
      { error: { status: 422, field: "data" } },
    ]);
    expect(mesh.tasks.size).toBe(1);
  });
});

describe("JSON that would not round-trip", () => {
  it.each([
    ["1e999", "data.n is outside the supported number range"],
    ["9007199254740993", "data.n is outside the safe integer range"],
    ['{"a":1,"a":2}', 'data.n has a duplicate key "a"'],
  ])("returns 400: %s", async (json, detail) => {
    const { status, body } = await send(
      "POST",
      "/tasks",
      `{"type":"process","data":{"n":${json}}}`,
    );

    expect([status, body["code"]]).toEqual([400, "malformed_json"]);
    expect(body["detail"]).toContain(detail);
  });
});

describe("a control character", () => {
  it.each([
    ["type", '{"type":"a\\u001b[2J"}'],
    ["idempotencyKey", '{"type":"process","idempotencyKey":"a\\u0000"}'],
    ["uniqueKey", '{"type":"process","uniqueKey":"a\\n"}'],
    ["requires.0", '{"type":"process","requires":["\\u0085"]}'],
  ])("in a name or a key returns 422: %s", async (field, task) => {
    const { status, body } = await send("POST", "/tasks", task);

    expect([status, body["field"]]).toEqual([422, field]);
  });

  it("is kept in data", async () => {
    const { status, body } = await send(
      "POST",
      "/tasks",
      '{"type":"process","data":"a\\u0000\\n"}',
    );

    expect([status, body["data"]]).toEqual([201, "a\u0000\n"]);
  });
});

describe("the Idempotency-Key header", () => {
  it("is read as UTF-8 and matches the same key in a body", async () => {
    const { body } = await submitWithKey(asHeader("clé"));
    const repeated = await send("POST", "/tasks", '{"type":"process","idempotencyKey":"clé"}');

    expect(body["idempotencyKey"]).toBe("clé");
    expect([repeated.status, repeated.body["id"]]).toEqual([200, body["id"]]);
  });

  it.each([
    ["in another encoding", "cl\u00e9", /UTF-8/],
    ["given twice", ["a1", "b1"], /only once/],
    ["with a control character", asHeader("a\u0085"), /control/],
  ])("returns 422 %s", async (_name, key, detail) => {
    const { status, body } = await submitWithKey(key);

    expect([status, body["field"]]).toEqual([422, "Idempotency-Key"]);
    expect(body["detail"]).toMatch(detail);
    expect(mesh.tasks.size).toBe(0);
  });
});

it("no header is dropped from a request with thousands of headers", async () => {
  const manyHeaders = Object.fromEntries(
    Array.from({ length: 2_100 }, (_, at) => [at.toString(36), ""]),
  );
  const first = await send("POST", "/tasks", '{"type":"process"}', {
    ...manyHeaders,
    "idempotency-key": "behind the others",
  });
  const repeated = await submitWithKey("behind the others");

  expect([first.status, repeated.status]).toEqual([201, 200]);
  expect(repeated.body["id"]).toBe(first.body["id"]);
});

describe("a query", () => {
  it.each([
    ["/tasks?type=%ff", "type"],
    ["/tasks?queue=a&type=%ed%a0%80", "type"],
    ["/tasks?type=a%", "type"],
    ["/tasks?%ff=1", "%ff"],
    ["/dead-letters?type=%c3", "type"],
    ["/tasks?type=a%00", "type"],
  ])("with invalid UTF-8 or a control character returns 422: %s", async (path, field) => {
    const { status, body } = await send("GET", path, "");

    expect([status, body["code"], body["field"]]).toEqual([422, "invalid_field", field]);
  });

  it("in UTF-8 is accepted", async () => {
    expect((await send("GET", "/tasks?type=%c3%a9", "")).status).toBe(200);
  });
});

it("a path with invalid UTF-8 returns 400", async () => {
  expect((await send("POST", "/workers/%ff/drain", "")).status).toBe(400);
});
