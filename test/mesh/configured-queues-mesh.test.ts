// Limits of queues in the configuration of a real node.
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Config } from "../../src/platform/config/schema.js";
import { startMesh, type TestMesh } from "../support/start-mesh.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh({ nodes: 1 });
}, 60_000);
afterAll(() => mesh.close(), 60_000);

/** Starts the node again with these limits; what holds once it leads, and has taken a change after them. */
async function limitsWith(queues: Config["queues"]): Promise<unknown> {
  await mesh.stopNode("n1");
  await mesh.startNode("n1", { queues });
  await mesh.whole(1);
  await mesh.http.expectOk("PUT", "/queues/other", {});
  const { concurrency, rate, weight } = await mesh.http.expectOk<Config["queues"][string]>(
    "GET",
    "/queues/mail",
  );
  return { concurrency, rate, weight };
}

test("are taken up when they change, and what is set at run time holds until then", async () => {
  const rate = { count: 10, perMs: 1_000 };
  expect(await limitsWith({ mail: { concurrency: 3, rate, weight: 2 } })).toEqual({
    concurrency: 3,
    rate: { ...rate, burst: 1 },
    weight: 2,
  });

  await mesh.http.expectOk("PUT", "/queues/mail", { concurrency: 9 });
  const atRunTime = { concurrency: 9, rate: null, weight: 1 };
  expect(await limitsWith({ mail: { concurrency: 3, rate, weight: 2 } })).toEqual(atRunTime);

  expect(await limitsWith({ mail: { concurrency: 4, weight: 1 } })).toEqual({
    ...atRunTime,
    concurrency: 4,
  });
}, 60_000);
