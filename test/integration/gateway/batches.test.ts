// Tests that each item of a batch is accepted or rejected independently, unless the batch is atomic.
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from "vitest";
import { problem } from "../../support/gateway/fake-responses.js";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;
beforeAll(async () => {
  mesh = await FakeMesh.start({ limits: { batchItems: 5 } });
});
afterAll(() => mesh.close());
beforeEach(() => mesh.tasks.clear());

it("sends large and small tasks as different senders, which the leader serves in turn", async () => {
  const submit = (data: string) =>
    mesh.app.inject({ method: "POST", url: "/tasks", payload: { type: "sized", data } });
  await Promise.all(["x".repeat(100_000), "x", "x".repeat(200_000), "xx"].map(submit));

  const sizesBySender = new Map<string | undefined, number[]>();
  for (const { sender, items } of mesh.nodes.flatMap((node) => node.submissions)) {
    const sizes = items.filter(({ type }) => type === "sized").map(({ data }) => data.length);
    if (sizes.length > 0)
      sizesBySender.set(sender, [...(sizesBySender.get(sender) ?? []), ...sizes]);
  }
  expect(new Set([...sizesBySender.values()].map((sizes) => new Set(sizes)))).toEqual(
    new Set([new Set([3, 4]), new Set([100_002, 200_002])]),
  );
});

describe("POST /tasks/batch", () => {
  afterEach(() => mesh.rejectionOfType.clear());
  const batch = (payload: string, contentType = "application/json", query = "") =>
    mesh.app.inject({
      method: "POST",
      url: `/tasks/batch${query}`,
      payload,
      headers: { "content-type": contentType },
    });

  it("accepts valid items and rejects invalid ones, with results in order", async () => {
    mesh.rejectionOfType.set("alien", problem("unknown_type", 422, { field: "type" }));

    const response = await batch(
      JSON.stringify([
        { type: "process", data: 1 },
        { type: 3 },
        { type: "alien" },
        { type: "process", data: 4 },
      ]),
    );

    expect(response.statusCode).toBe(200);
    expect(response.json()).toMatchObject({
      results: [
        { task: { data: 1 } },
        { error: { status: 422, code: "invalid_field", field: "type" } },
        { error: { status: 422, code: "unknown_type", field: "type" } },
        { task: { data: 4 } },
      ],
    });
    expect(mesh.tasks.size).toBe(2);
  });

  it.each(["application/x-ndjson", "application/x-ndjson; charset=utf-8"])(
    "accepts NDJSON (%s) and reports a bad line as that item's error",
    async (contentType) => {
      const response = await batch(
        '{"type":"process","data":1}\r\n{oops\n\n{"type":"process"}\n',
        contentType,
      );

      expect(response.statusCode).toBe(200);
      expect(response.json()).toMatchObject({
        results: [
          { task: { data: 1 } },
          { error: { status: 400, code: "malformed_json" } },
          { task: {} },
        ],
      });
    },
  );

  it("stores nothing from a batch over the limit", async () => {
    const response = await batch(
      JSON.stringify(Array.from({ length: 6 }, () => ({ type: "process" }))),
    );

    expect(response.statusCode).toBe(422);
    expect(response.json()).toMatchObject({ code: "too_many_items" });
    expect(mesh.tasks.size).toBe(0);
  });

  it.each([
    ["?atomic=true", '{"type":"process"}\n{oops', 400, "malformed_json", "items.1"],
    ["?atomic=true", '{"type":"process"}\n{"type":3}', 422, "invalid_field", "items.1.type"],
    ["?atomic=yes", '{"type":"process"}', 422, "invalid_field", "atomic"],
    ["?atomic=true&wait=1s", '{"type":"process"}', 422, "invalid_field", "wait"],
  ])("sends nothing for %s with %j", async (query, payload, status, code, field) => {
    const response = await batch(payload, "application/x-ndjson", query);

    expect(response.json()).toMatchObject({ status, code, field });
    expect(mesh.tasks.size).toBe(0);
  });

  it("accepts positions in after only if the batch is atomic", async () => {
    const payload = '[{"type":"process"},{"type":"process","after":[0]}]';

    expect((await batch(payload, undefined, "?atomic=false")).json()).toMatchObject({
      results: [{ task: {} }, { error: { field: "after.0" } }],
    });
  });

  it("returns no results for an empty batch", async () => {
    expect((await batch("[]")).json()).toEqual({ results: [] });
  });

  it.each(['{"type":"process"}', '"x"', "null"])(
    "rejects %s, which is not an array",
    async (payload) => {
      const response = await batch(payload);

      expect(response.statusCode).toBe(422);
      expect(response.json()).toMatchObject({ code: "invalid_field" });
    },
  );
});
