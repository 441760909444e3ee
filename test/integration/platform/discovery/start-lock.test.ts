// Tests the lock that lets one process at a time start under a node id. A second process waits as long as the
// first might be about to exit.
import { describe, expect, it } from "vitest";
import { NameTaken } from "../../../../src/platform/discovery/errors.js";
import { waitFor } from "../../../support/wait-for.js";
import { useRegistryFixture } from "./registry-harness.js";

const neverAborted = new AbortController().signal;
const fixture = useRegistryFixture();

async function acquireLock(starter: string, needsRedis = true): Promise<() => Promise<void>> {
  const registry = await fixture.bench.registry({ ttlMs: 500 });
  return registry.acquireStartupLock(
    { nodeId: "n1", starterId: starter, needsRedis },
    neverAborted,
  );
}

describe("the start lock for a node id", () => {
  it("passes to the second process once the first releases it", async () => {
    const release = await acquireLock("a");
    let isFirstDone = false;
    const second = acquireLock("b").then(() => isFirstDone);
    await waitFor("the second process has tried to acquire the lock", async () => {
      const stats = await fixture.redis.withClient((client) => client.info("commandstats"));
      return Number(/cmdstat_eval:calls=(\d+)/.exec(stats)?.[1]) > 4;
    });
    isFirstDone = true;
    await release();

    expect(await second).toBe(true);
  });

  it("is denied with the holder's identity if the first process keeps it", async () => {
    const release = await acquireLock("a, 127.0.0.1:1");

    const second = acquireLock("b");

    await expect(second).rejects.toThrow(NameTaken);
    await expect(second).rejects.toThrow(
      "another process is starting as n1 (a, 127.0.0.1:1): stop it",
    );
    await release();
  });

  it("is acquired immediately by a restarted process, and by another soon after a crash", async () => {
    const setStaleLock = ["SET", "{tm:test}:registry:turn:n1", "a", "PX", 400] as const;
    await fixture.redis.withClient((client) => client.call(...setStaleLock));
    await (
      await acquireLock("a")
    )();
    await fixture.redis.withClient((client) => client.call(...setStaleLock));

    await (
      await acquireLock("b")
    )();
  });

  it("is skipped by a node with a log while Redis is unavailable", async () => {
    await fixture.redis.kill();
    try {
      await (
        await acquireLock("a", false)
      )();
    } finally {
      await fixture.redis.restart();
    }
  });
});
