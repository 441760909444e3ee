// Which nodes stay listed for Prometheus after their registry records expire.
import { expect, test } from "vitest";
import { MetricsTargets } from "../../../src/gateway/routes/metrics.js";

const n1 = { id: "n1", metrics: "127.0.0.1:1" };
const n2 = { id: "n2", metrics: "127.0.0.1:2" };
const n3 = { ...n2, id: "n3" };

test.for([
  { name: "members stay", records: [], members: [n1, n2], listed: [n1, n2] },
  { name: "all stay if no node responds", records: [], members: undefined, listed: [n1, n2] },
  { name: "a node that left is dropped", records: [n1], members: [n1], listed: [n1] },
  { name: "a reused address is listed once", records: [n3], members: [n2, n3], listed: [n3] },
])("$name", async ({ records, members, listed }) => {
  let registered = [n1, n2];
  const targets = new MetricsTargets({
    records: () => registered,
    members: () => Promise.resolve(members),
  });
  await targets.list();

  registered = records;

  expect([...(await targets.list())]).toEqual(listed.map(({ id, metrics }) => [id, metrics]));
});

test("a gateway that starts while the registry is empty returns an error, not an empty list", async () => {
  const targets = new MetricsTargets({ records: () => [], members: () => Promise.resolve([n1]) });

  await expect(targets.list()).rejects.toThrow("no node is registered");
});
