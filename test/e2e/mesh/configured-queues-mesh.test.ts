// Tests queue limits set in a real node's configuration.
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Config } from "../../../src/platform/config/schema.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh({ nodes: 1 });
});
afterAll(() => mesh.close(), 60_000);

/**
 * Restarts the node with these limits. Returns the effective limits once it is the leader and has committed a
 * later change.
 */
async function restartWithLimits(queues: Config["queues"]): Promise<unknown> {
  await mesh.stopNode("n1");
  await mesh.startNode("n1", { queues });
  await mesh.ready(1);
  await mesh.http.expectOk("PUT", "/queues/other", { weight: null });
  const { concurrency, rate, weight } = await mesh.http.expectOk<Config["queues"][string]>(
    "GET",
    "/queues/mail",
  );
  return { concurrency, rate, weight };
}

test("configured limits apply when they change, and runtime limits hold until then", async () => {
  const rate = { count: 10, perMs: 1_000 };
  expect(await restartWithLimits({ mail: { concurrency: 3, rate, weight: 2 } })).toEqual({
    concurrency: 3,
    rate: { ...rate, burst: 1 },
    weight: 2,
  });

  await mesh.http.expectOk("PUT", "/queues/mail", { concurrency: 9, rate: null, weight: null });
  const runtimeLimits = { concurrency: 9, rate: null, weight: 1 };
  expect(await restartWithLimits({ mail: { concurrency: 3, rate, weight: 2 } })).toEqual(
    runtimeLimits,
  );

  expect(await restartWithLimits({ mail: { concurrency: 4, weight: 1 } })).toEqual({
    ...runtimeLimits,
    concurrency: 4,
  });
});
