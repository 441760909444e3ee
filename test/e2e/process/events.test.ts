// Tests GET /events on a real mesh during fault injection. The client must receive every event exactly once.
import { Redis } from "ioredis";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { byPosition, EventClient } from "../../support/event-client.js";
import { expectCompletedOnce, submitLoad } from "../../support/mesh-load.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

interface Load {
  readonly queue: string;
  readonly ids: readonly string[];
}

describe("the event stream", { timeout: 120_000 }, () => {
  let mesh: MeshProcess;
  beforeAll(async () => {
    mesh = await MeshProcess.start();
  }, 120_000);
  afterAll(() => mesh.close(), 60_000);

  const submit = (queue: string): Promise<string[]> =>
    submitLoad(mesh.http, { count: 100, queue, type: "process", batchItems: 10 });

  test("delivers every change once and in order while nodes, the gateway and Redis are killed", async () => {
    const client = new EventClient(`${mesh.http.url}/events?type=process`);
    await waitFor("the event stream is open", () => client.isOpen);
    const loads: Load[] = [];
    const load = async (queue: string): Promise<void> => {
      loads.push({ queue, ids: await submit(queue) });
    };

    await load("quiet");
    process.kill(mesh.nodePid(await mesh.followerId()), "SIGKILL");
    await load("follower-killed");
    process.kill(mesh.nodePid(await mesh.leaderId()), "SIGKILL");
    await load("leader-killed");
    process.kill(mesh.redis().pid, "SIGKILL");
    await load("redis-killed");
    process.kill(mesh.gatewayPid(), "SIGKILL");
    await load("gateway-killed");
    for (const { queue, ids } of loads) await expectCompletedOnce(mesh.http, queue, ids);

    const acknowledged = loads.flatMap(({ ids }) => ids);
    const completedCount = (): number =>
      client.changes.filter(({ status }) => status === "completed").length;
    await waitFor(
      "the client has received every completion",
      () => completedCount() >= acknowledged.length,
    );
    client.close();
    const positions = client.changes.map(({ at }) => at);
    expect(client.resets).toBe(0);
    expect(positions).toEqual([...new Set(positions)].sort(byPosition));
    for (const id of acknowledged) {
      const statuses = client.statusesOf(id);
      expect(statuses.filter((status) => status === "completed")).toHaveLength(1);
      expect([statuses[0], statuses.at(-1)]).toEqual(["pending", "completed"]);
      // Each transition to pending is followed by one assignment.
      expect(statuses.filter((status) => status === "running")).toHaveLength(
        statuses.filter((status) => status === "pending").length,
      );
    }
  });

  test("continues if Redis is flushed and the gateway and leader are killed before it is restored", async () => {
    const client = new EventClient(`${mesh.http.url}/events?type=process`);
    await waitFor("the event stream is open", () => client.isOpen);
    const before = await submit("before");
    await waitFor("the client has received an event", () => client.changes.length > 0);
    const redis = new Redis(mesh.redis().url);
    const leader = mesh.nodePid(await mesh.leaderId());

    await redis.flushall();
    redis.disconnect();
    process.kill(mesh.gatewayPid(), "SIGKILL");
    process.kill(leader, "SIGKILL");

    const after = await submit("after");
    const isCompletionReceived = (id: string): boolean =>
      client.statusesOf(id).includes("completed");
    await waitFor("the client has received the completion of every later task", () =>
      after.every(isCompletionReceived),
    );
    client.close();
    // After a reset, events that were lost with Redis are not resent.
    if (client.resets === 0) expect(before.filter((id) => !isCompletionReceived(id))).toEqual([]);
    const positions = client.changes.map(({ at }) => at);
    expect(positions).toEqual([...new Set(positions)].sort(byPosition));
  });
});
