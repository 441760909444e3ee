// Tests the lock that lets one process at a time start under a node id. A second process waits as long as the
// first might be about to exit.
import { describe, expect, it } from "vitest";
import { NameTaken } from "../../../src/platform/discovery/errors.js";
import { waitFor } from "../../support/wait-for.js";
import { registriesOnRedis } from "./mesh-of-registries.js";

const never = new AbortController().signal;
const on = registriesOnRedis();

async function start(starter: string, needsRedis = true): Promise<() => Promise<void>> {
  const registry = await on.bench.registry({ ttlMs: 500 });
  return registry.startTurn({ nodeId: "n1", starter, needsRedis }, never);
}

describe("the start lock for a node id", () => {
  it("passes to the second process once the first releases it", async () => {
    const end = await start("a");
    let isFirstDone = false;
    const second = start("b").then(() => isFirstDone);
    await waitFor("the second process has tried to acquire the lock", async () => {
      const stats = await on.redis.ask((client) => client.info("commandstats"));
      return Number(/cmdstat_eval:calls=(\d+)/.exec(stats)?.[1]) > 4;
    });
    isFirstDone = true;
    await end();

    expect(await second).toBe(true);
  });

  it("is denied with the holder's identity if the first process keeps it", async () => {
    const end = await start("a, 127.0.0.1:1");

    const second = start("b");

    await expect(second).rejects.toThrow(NameTaken);
    await expect(second).rejects.toThrow(
      "another process is starting as n1 (a, 127.0.0.1:1): stop it",
    );
    await end();
  });

  it("is acquired immediately by a restarted process, and by another soon after a crash", async () => {
    const left = ["SET", "{tm:test}:registry:turn:n1", "a", "PX", 400] as const;
    await on.redis.ask((client) => client.call(...left));
    await (
      await start("a")
    )();
    await on.redis.ask((client) => client.call(...left));

    await (
      await start("b")
    )();
  });

  it("is skipped by a node with a log while Redis is unavailable", async () => {
    await on.redis.kill();
    try {
      await (
        await start("a", false)
      )();
    } finally {
      await on.redis.restart();
    }
  });
});
