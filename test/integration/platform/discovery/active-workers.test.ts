// Tests the `workers:active` set, which users read with `SMEMBERS`.
import { test } from "vitest";
import { recordOf, useRegistryFixture } from "./registry-harness.js";
import { until } from "../../../support/platform/discovery/until.js";

const fixture = useRegistryFixture();

const activeWorkers = async (): Promise<string> =>
  (await fixture.redis.withClient((client) => client.smembers("workers:active"))).sort().join();

async function startNode(mesh: string, id: string) {
  const registry = await fixture.bench.registry({ mesh });
  const writer = registry.createWriter(recordOf(id), undefined);
  await writer.start();
  return { registry, writer };
}

test("the set lists the default mesh's live nodes, and disappears with the last one", async () => {
  await startNode("another", "n0");
  const nodes = [await startNode("taskmesh", "n1"), await startNode("taskmesh", "n2")];
  await until(async () => (await activeWorkers()) === "n1,n2");

  const [first, second] = nodes;
  await first?.writer.stop();
  first?.registry.close();
  await until(async () => (await activeWorkers()) === "n2");

  await second?.writer.stop();
  second?.registry.close();
  await until(async () => (await activeWorkers()) === "");
});
