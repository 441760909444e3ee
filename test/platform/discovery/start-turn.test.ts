// One start at a time under a node's name: who comes second waits, for as long as the first may be about to end.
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

describe("the turn to start under a name", () => {
  it("comes to the second process once the first has given it back", async () => {
    const end = await start("a");
    let isFirstDone = false;
    const second = start("b").then(() => isFirstDone);
    await waitFor("the second has asked", async () => {
      const stats = await on.redis.ask((client) => client.info("commandstats"));
      return Number(/cmdstat_eval:calls=(\d+)/.exec(stats)?.[1]) > 4;
    });
    isFirstDone = true;
    await end();

    expect(await second).toBe(true);
  });

  it("is refused, with who has it, where the first one goes on starting", async () => {
    const end = await start("a, 127.0.0.1:1");

    const second = start("b");

    await expect(second).rejects.toThrow(NameTaken);
    await expect(second).rejects.toThrow(
      "another process is starting as n1 (a, 127.0.0.1:1): stop it",
    );
    await end();
  });

  it("is taken at once by the process that is started again, and soon by another after a crash", async () => {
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

  it("is not waited for by a node with a log while Redis is away", async () => {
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
