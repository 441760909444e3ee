// Tests that every error is a problem document with a stable code, and that rejected requests never reach a
// node.
import { request as httpRequest } from "node:http";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { gzipSync } from "node:zlib";
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import { JsonBody } from "../../../src/gateway/http/json-body.js";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";
import { problem } from "../../support/gateway/fake-responses.js";

const UNKNOWN_ID = "01ARZ3NDEKTSV4RRFFQ69G5FAV";

let mesh: FakeMesh;
beforeAll(async () => {
  mesh = await FakeMesh.start({ limits: { bodyBytes: 2_048 } });
});
afterAll(() => mesh.close());
beforeEach(() => mesh.tasks.clear());

async function callExpectingProblem(
  method: "GET" | "POST" | "PUT" | "DELETE",
  url: string,
  payload?: string,
  type = "application/json",
) {
  const response = await mesh.app.inject({
    method,
    url,
    ...(payload === undefined ? {} : { payload, headers: { "content-type": type } }),
  });
  expect(response.headers["content-type"]).toBe("application/problem+json; charset=utf-8");
  const body = response.json<Record<string, unknown>>();
  expect(body).toMatchObject({ status: response.statusCode, instance: url.split("?")[0] });
  expect(body["type"]).toBe(`urn:taskmesh:problem:${String(body["code"])}`);
  expect(mesh.tasks.size).toBe(0);
  return { body, headers: response.headers, statusAndCode: [response.statusCode, body["code"]] };
}

const submit = (task: unknown) => callExpectingProblem("POST", "/tasks", JSON.stringify(task));

describe("a body", () => {
  it.each(["{", "", '{"type":"process"', "{'type':'process'}", '{"type":"process"} x'])(
    "that is malformed JSON returns 400: %s",
    async (payload) => {
      expect((await callExpectingProblem("POST", "/tasks", payload)).statusAndCode).toEqual([
        400,
        "malformed_json",
      ]);
    },
  );

  it("that is nested too deeply returns 400", async () => {
    const payload = `{"type":"process","data":${"[".repeat(500)}${"]".repeat(500)}}`;

    expect((await callExpectingProblem("POST", "/tasks", payload)).statusAndCode).toEqual([
      400,
      "malformed_json",
    ]);
  });

  it("over the limit returns 413", async () => {
    expect((await submit({ type: "process", data: "x".repeat(3_000) })).statusAndCode).toEqual([
      413,
      "body_too_large",
    ]);
  });

  it.each([
    ["/tasks", "application/json", 413],
    ["/tasks", "text/plain", 415],
    ["/tasks?wait=%ff", "application/json", 422],
  ])(
    "for %s as %s gets its %i if the client reads only after writing",
    async (url, type, status) => {
      const body = Buffer.alloc(32 * 1_048_576, " ");
      const socket = connect(Number(new URL(await mesh.listen()).port), "127.0.0.1").pause();
      const head = `POST ${url} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: ${type}`;
      socket.write(`${head}\r\ncontent-length: ${body.length}\r\n\r\n`);
      await new Promise((resolve, reject) => {
        socket
          .once("error", reject)
          .write(body, (error) => (error ? reject(error) : resolve(null)));
      });

      expect(await text(socket)).toMatch(new RegExp(`^HTTP/1.1 ${status} [^]+"status":${status}`));
    },
  );

  it.each([
    ["one long array", `[${"{},".repeat(10_000)}{}]`],
    ["many short ones", `[${`[${"0,".repeat(500)}0],`.repeat(500)}[]]`],
  ])("with %s outside its data is rejected before it is read", (_, value) => {
    expect(() => new JsonBody(`{"after":${value}}`).fields()).toThrow("too many entries");
    expect(new JsonBody(`{"data":${value}}`).fields()).toEqual({ data: value });
  });

  it.each(["text/plain", "application/x-www-form-urlencoded", "application/x-ndjson"])(
    "of another media type returns 415: %s",
    async (type) => {
      expect((await callExpectingProblem("POST", "/tasks", "x", type)).statusAndCode).toEqual([
        415,
        "unsupported_media_type",
      ]);
    },
  );
});

describe("a body that cannot be decoded losslessly", () => {
  const send = async (payload: Buffer | string, headers: Record<string, string>) => {
    const allHeaders = { "content-type": "application/json", ...headers };
    const response = await mesh.app.inject({
      method: "POST",
      url: "/tasks",
      payload,
      headers: allHeaders,
    });
    expect(mesh.tasks.size).toBe(0);
    return [response.statusCode, response.json<Record<string, unknown>>()["code"]];
  };
  const task = '{"type":"process"}';

  it("is rejected if it is compressed", async () => {
    expect(await send(gzipSync(task), { "content-encoding": "gzip" })).toEqual([
      415,
      "unsupported_media_type",
    ]);
  });

  it("is rejected instead of misread if it is not UTF-8", async () => {
    expect(await send(task, { "content-type": "application/json; charset=latin1" })).toEqual([
      415,
      "unsupported_media_type",
    ]);
    const latin = Buffer.from('{"type":"process","data":"\u00fc"}', "latin1");
    expect(await send(latin, {})).toEqual([400, "malformed_json"]);
  });

  it.each(["1e999", "[-1e999]"])("is rejected if a number would become null: %s", async (n) => {
    expect(await send(`{"type":"process","data":${n}}`, {})).toEqual([400, "malformed_json"]);
  });
});

describe("a field's error message", () => {
  it.each([
    [{}, "type: required field; expected a string"],
    [{ type: "" }, "type: must not be empty"],
    [{ type: 7 }, "type: must be a string"],
    [[], "the body: must be a JSON object"],
    [
      { type: "process", priority: -1 },
      'priority: must be "high", "normal", "low" or an integer from 0 to 9',
    ],
    [{ type: "process", maxAttempts: 1.5 }, "maxAttempts: must be a whole number"],
    [{ type: "process", maxAttempts: 1e99 }, "maxAttempts: must be at most 1000"],
    [{ type: "process", requires: "gpu" }, "requires: must be an array"],
    [
      { type: "process", backoff: { base: 2 } },
      "backoff.base: unknown field; valid fields are type, delayMs, maxMs, jitter",
    ],
    [
      { type: "process", backoff: { type: "x" } },
      "backoff.type: must be one of exponential, fixed",
    ],
  ])("states what is expected: %j", async (task, detail) => {
    expect((await submit(task)).body["detail"]).toBe(detail);
  });

  it.each([
    ["/tasks?limit=0", "limit: must be a whole number from 1 to 1000"],
    ["/tasks?status=lost", /^status: must be one of scheduled, pending, /],
    [
      "/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV/logs?colour=red",
      "colour: unknown field; valid fields are limit, cursor, attempt",
    ],
  ])("states what is expected in a query: %s", async (url, detail) => {
    expect((await callExpectingProblem("GET", url)).body["detail"]).toEqual(
      typeof detail === "string" ? detail : expect.stringMatching(detail),
    );
  });
});

describe("an unsupported parameter", () => {
  it.each([
    ["GET", "/workers?limit=1", undefined, "limit"],
    ["GET", `/tasks/${UNKNOWN_ID}/why?depth=1`, undefined, "depth"],
    ["DELETE", `/tasks/${UNKNOWN_ID}?force=true`, undefined, "force"],
    ["DELETE", "/keys/acme", '{"queue":"mail"}', "queue"],
    ["POST", "/keys/acme/pause", '{"queue":"mail"}', "queue"],
    ["POST", "/queues/mail/pause", '{"forMs":1}', "forMs"],
    ["PUT", "/queues/mail?weight=2", "{}", "weight"],
    ["POST", "/tasks?queue=mail", '{"type":"process"}', "queue"],
  ] as const)("is rejected by name instead of ignored: %s %s", async (method, url, body, field) => {
    const response = await callExpectingProblem(method, url, body);

    expect(response.statusAndCode).toEqual([422, "invalid_field"]);
    expect(response.body["field"]).toBe(field);
  });
});

describe("a malformed HTTP request", () => {
  const sendRaw = async (text: string): Promise<string> => {
    const { hostname, port } = new URL(await mesh.listen());
    const socket = connect(Number(port), hostname);
    socket.end(text);
    const chunks: Buffer[] = [];
    for await (const chunk of socket) chunks.push(chunk as Buffer);
    return Buffer.concat(chunks).toString();
  };

  it.each([
    ["an unknown method", "FOO /tasks HTTP/1.1\r\nhost: x\r\n\r\n", "400 Bad Request"],
    ["another protocol", "nonsense\r\n\r\n", "400 Bad Request"],
    ["a long header", `GET /tasks HTTP/1.1\r\nhost: x\r\nx: ${"x".repeat(20_000)}\r\n\r\n`, "431 "],
  ])("also returns a problem document: %s", async (_name, text, status) => {
    const response = await sendRaw(text);

    expect(response).toContain(`HTTP/1.1 ${status}`);
    expect(response.toLowerCase()).toContain("content-type: application/problem+json");
    expect(response).toContain('"code":"malformed_request"');
  });
});

describe("a field", () => {
  it.each([
    ["type", {}],
    ["type", { type: "" }],
    ["type", { type: 5 }],
    ["type", { type: "x".repeat(129) }],
    ["prio", { prio: 1 }],
    ["__proto__", JSON.parse('{"__proto__":{"type":"process"}}')],
    ["priority", { priority: 10 }],
    ["priority", { priority: "urgent" }],
    ["priority", { priority: 1.5 }],
    ["delayMs", { delayMs: -1 }],
    ["runAt", { runAt: "tomorrow" }],
    ["runAt", { delayMs: 5, runAt: "2030-01-01T00:00:00Z" }],
    ["maxAttempts", { maxAttempts: 0 }],
    ["backoff.type", { backoff: { type: "linear" } }],
    ["backoff.base", { backoff: { base: 2 } }],
    ["backoff.jitter", { backoff: { jitter: 2 } }],
    ["timeoutMs", { timeoutMs: "5s" }],
    ["requires.1", { requires: ["gpu", ""] }],
    ["queue", { queue: "a/b" }],
    ["idempotencyKey", { idempotencyKey: "" }],
  ])("%s that is invalid or unknown returns 422 with its name: %j", async (field, change) => {
    const task: unknown =
      field === "type" || field === "__proto__" ? change : { type: "process", ...change };

    const { statusAndCode, body } = await submit(task);

    expect(statusAndCode).toEqual([422, "invalid_field"]);
    const errors = body["errors"] as { field: string }[];
    expect(errors.map((error) => error.field)).toContain(field);
  });

  it("is listed with the others if several are invalid", async () => {
    const { body } = await submit({ type: "", priority: 99, unknown: 1 });

    const errors = body["errors"] as { field: string; message: string }[];
    expect(errors.map(({ field }) => field).sort()).toEqual(["priority", "type", "unknown"]);
    expect(body["field"]).toBe(errors[0]?.field);
  });

  it.each([
    ["/tasks?status=lost", "status"],
    ["/tasks?limit=0", "limit"],
    ["/tasks?limit=1001", "limit"],
    ["/tasks?limit=ten", "limit"],
    ["/tasks?colour=red", "colour"],
    [`/tasks/${UNKNOWN_ID}?wait=soon`, "wait"],
    [`/tasks/${UNKNOWN_ID}?wait=25h`, "wait"],
    [`/tasks/${UNKNOWN_ID}?consistency=maybe`, "consistency"],
    [`/tasks/${UNKNOWN_ID}?minIndex=-1`, "minIndex"],
  ])("that is invalid in a query returns 422: %s", async (url, field) => {
    const { statusAndCode, body } = await callExpectingProblem("GET", url);

    expect(statusAndCode).toEqual([422, "invalid_field"]);
    expect(body["field"]).toBe(field);
  });
});

describe("an unavailable route or resource", () => {
  it.each(["GET /nothing", "GET /tasks/a/b", "POST /cluster/nothing"])(
    "%s returns 404",
    async (line) => {
      const [method, url] = line.split(" ") as ["GET" | "POST", string];

      expect((await callExpectingProblem(method, url)).statusAndCode).toEqual([
        404,
        "unknown_route",
      ]);
    },
  );

  it.each([`/tasks/${UNKNOWN_ID}`, "/tasks/abc", "/tasks/..%2f..%2fetc"])(
    "the task %s returns 404",
    async (url) => {
      expect((await callExpectingProblem("GET", url)).statusAndCode).toEqual([404, "not_found"]);
      expect((await callExpectingProblem("DELETE", url)).statusAndCode).toEqual([404, "not_found"]);
      expect((await callExpectingProblem("POST", `${url}/retry`)).statusAndCode).toEqual([
        404,
        "not_found",
      ]);
    },
  );

  it("a read-only gateway rejects writes and serves reads", async () => {
    const readOnlyMesh = await FakeMesh.start({ readOnly: true });

    const responses = await Promise.all(
      (["GET", "POST", "PATCH"] as const).map((method) =>
        readOnlyMesh.app.inject({ method, url: "/tasks" }),
      ),
    );
    await readOnlyMesh.close();

    expect(responses.map(({ statusCode }) => statusCode)).toEqual([200, 403, 405]);
    expect(responses[1]?.json()).toMatchObject({ code: "read_only" });
  });

  it("an unsupported method returns 405 with the allowed methods", async () => {
    const { statusAndCode, headers } = await callExpectingProblem("PUT", `/tasks/${UNKNOWN_ID}`);

    expect(statusAndCode).toEqual([405, "method_not_allowed"]);
    expect(headers.allow).toBe("DELETE, GET, HEAD, PATCH");
  });

  it("a path with invalid percent-encoding returns 400", async () => {
    expect((await callExpectingProblem("GET", "/tasks/%zz")).statusAndCode).toEqual([
      400,
      "malformed_request",
    ]);
  });
});

describe("a node's rejection", () => {
  it.each([
    ["unknown_type", 422, 0, undefined],
    ["overloaded", 503, 2_500, "3"],
    ["redis_unavailable", 503, 0, "1"],
    ["gone", 410, 0, undefined],
  ])("%s is passed on as %i", async (code, status, retryAfterMs, retryAfter) => {
    mesh.rejectionOfType.set("process", problem(code, status, { field: "type", retryAfterMs }));

    const { statusAndCode, headers, body } = await submit({ type: "process" });

    expect(statusAndCode).toEqual([status, code]);
    expect(body["field"]).toBe("type");
    expect(headers["retry-after"]).toBe(retryAfter);
    mesh.rejectionOfType.clear();
  });

  it("of a whole call is passed on", async () => {
    for (const node of mesh.nodes)
      node.nextRejection = problem("invalid_cursor", 422, { field: "cursor" });

    expect((await callExpectingProblem("GET", "/tasks?cursor=x")).statusAndCode).toEqual([
      422,
      "invalid_cursor",
    ]);
    for (const node of mesh.nodes) node.nextRejection = undefined;
  });
});

it("an unexpected error is masked", async () => {
  for (const node of mesh.nodes)
    node.nextRejection = problem("internal", 500, { message: "masked by the node" });

  expect((await callExpectingProblem("GET", "/tasks")).statusAndCode).toEqual([500, "internal"]);
  for (const node of mesh.nodes) node.nextRejection = undefined;
});

it("a truncated body creates no task", async () => {
  const url = new URL(await mesh.listen());
  await new Promise<void>((resolve) => {
    const request = httpRequest({
      host: url.hostname,
      port: url.port,
      path: "/tasks",
      method: "POST",
      headers: { "content-type": "application/json", "content-length": 100 },
    });
    request.on("error", () => undefined);
    request.on("close", resolve);
    request.write('{"type":"process"}', () => request.destroy());
  });

  expect((await mesh.app.inject("/health/live")).statusCode).toBe(200);
  expect(mesh.tasks.size).toBe(0);
});
