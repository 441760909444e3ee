// Tests the `workers:active` set, which users read with `SMEMBERS`.
import { test } from "vitest";
import { recordOf, registriesOnRedis } from "./mesh-of-registries.js";
import { until } from "./until.js";

const on = registriesOnRedis();

const active = async (): Promise<string> =>
  (await on.redis.ask((client) => client.smembers("workers:active"))).sort().join();

async function nodeOf(mesh: string, id: string) {
  const registry = await on.bench.registry({ mesh });
  const writer = registry.writer(recordOf(id), undefined);
  await writer.start();
  return { registry, writer };
}

test("the set lists the default mesh's live nodes, and disappears with the last one", async () => {
  await nodeOf("another", "n0");
  const nodes = [await nodeOf("taskmesh", "n1"), await nodeOf("taskmesh", "n2")];
  await until(async () => (await active()) === "n1,n2");

  const [first, second] = nodes;
  await first?.writer.stop();
  first?.registry.close();
  await until(async () => (await active()) === "n2");

  await second?.writer.stop();
  second?.registry.close();
  await until(async () => (await active()) === "");
});
