// Tests a high-latency Redis, which lags behind the log. No task may be missed because of the lag.
import { afterAll, beforeAll, expect, test } from "vitest";
import { REDIS_PEER } from "../../../../src/rpc/links/link-rule.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
  for (const node of mesh.nodes.keys()) mesh.faults.impair(node, REDIS_PEER, { delayMs: 150 });
});
afterAll(() => mesh.close(), 60_000);

test("a bulk action affects all tasks that were acknowledged before it", async () => {
  // This task is still being written to Redis when the next one arrives.
  await mesh.http.submit({ type: "note" });
  await mesh.http.submit({ type: "note", queue: "distant", delayMs: 600_000 });

  const action = { action: "cancel", filter: { queue: "distant" } };
  expect(await mesh.http.expectOk("POST", "/tasks/actions", action)).toMatchObject({ count: 1 });
});
