// Tests access to keys outside a mesh's own Redis Cluster slot: `workers:active` and BullMQ's keys.
import * as bullmq6 from "bullmq";
import * as bullmq5 from "bullmq5";
import { Cluster } from "ioredis";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { registryLookup } from "../../../../src/sdk/client/registry-lookup.js";
import { buildCli, cli } from "../../../support/built-cli.js";
import { RedisCluster } from "../../../support/redis-cluster.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";

let cluster: RedisCluster;
let client: Cluster;
let mesh: TestMesh;

beforeAll(async () => {
  buildCli();
  cluster = await RedisCluster.start();
  client = new Cluster([{ host: "127.0.0.1", port: cluster.primary(0).port }]);
  mesh = await startMesh({ name: "taskmesh", nodes: 1, redis: { server: cluster.primary(0) } });
}, 120_000);

afterAll(async () => {
  client.disconnect();
  await mesh.close().finally(() => cluster.stop());
});

const importFrom = (url: string, ...args: string[]) =>
  cli(["import", "bullmq", url, "--url", mesh.http.url, "--json", ...args]);

async function meshConnections(): Promise<string[]> {
  const lists = await Promise.all(
    cluster.servers.map((one) => one.withClient((c) => c.client("LIST"))),
  );
  const lines = lists.flatMap((list) => String(list).split("\n"));
  return lines.flatMap((line) => /^id=\d+ addr=\S+(?=.* name=taskmesh-)/.exec(line) ?? []).sort();
}

test("the default mesh maintains workers:active without reconnecting", async () => {
  const expectRewritten = async (): Promise<void> => {
    await client.del("workers:active");
    await expect.poll(() => client.smembers("workers:active")).toEqual(["n1"]);
  };
  await expectRewritten();
  const before = await meshConnections();

  await expectRewritten();

  expect(before).not.toEqual([]);
  expect(await meshConnections()).toEqual(before);
});

test("an SDK finds the nodes through any server", async () => {
  for (const { url } of cluster.servers) {
    expect(await registryLookup(url)()).toMatchObject([
      { id: "n1", concurrency: mesh.config.worker.concurrency },
    ]);
  }
});

test.each([
  { Queue: bullmq6.Queue, prefix: "{bull}", name: "mail", into: "mail", shard: 0 },
  {
    Queue: bullmq5.Queue as unknown as typeof bullmq6.Queue,
    prefix: "bull",
    name: "{sms}",
    into: "sms",
    shard: 1,
  },
])(
  "import drains $prefix:$name through a replica",
  async ({ Queue, prefix, name, into, shard }) => {
    const queue = new Queue(name, { connection: client, prefix });
    onTestFinished(() => queue.close());
    await queue.add("note", {});
    await queue.add("note", {}, { delay: 3_600_000 });
    await queue.upsertJobScheduler("yearly", { pattern: "0 0 1 7 *", tz: "UTC" }, { name: "note" });

    const { url } = cluster.replica(shard);
    const { stdout, stderr } = await importFrom(
      url,
      "--prefix",
      prefix,
      "--queue",
      name,
      "--drain",
    );

    expect(stderr).toBe("");
    expect(JSON.parse(stdout)).toMatchObject({ tasks: 2, schedules: 1, left: {} });
    expect(await mesh.http.tasksOf(into)).toHaveLength(2);
    expect(await queue.count()).toBe(0);
  },
);

test("import notices a worker whose named connection is on another shard", async () => {
  await client.hset("{bull}:busy:meta", "version", "bullmq");
  const name = `{bull}:${Buffer.from("busy").toString("base64")}`;

  // {bull} is on shard 1.
  const { stderr } = await cluster.primary(2).withClient(async (worker) => {
    await worker.client("SETNAME", name);
    return importFrom(cluster.primary(0).url, "--prefix", "{bull}", "--queue", "busy");
  });

  expect(stderr).toContain("queue busy has 1 connected BullMQ worker");
});

test("import asks for the hash tag if it is missing", async () => {
  const { stderr } = await importFrom(cluster.primary(0).url, "--queue", "mail");

  expect(stderr).toContain("include its braces, as in --prefix '{bull}'");
});
