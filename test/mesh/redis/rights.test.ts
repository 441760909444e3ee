// Tests that the Redis permissions checked on connection cover every command that a mesh uses.
import { readFileSync } from "node:fs";
import { expect } from "vitest";
import { EventClient } from "../../support/event-client.js";
import { meshStories } from "../../support/mesh-stories.js";
import { RedisServer } from "../../support/redis-server.js";
import { waitFor } from "../../support/wait-for.js";

const TRIED = [
  ...readFileSync("src/platform/redis/scripts/access.lua", "utf8").matchAll(/\{ "([A-Z]+)"/g),
].map(([, command = ""]) => command);
/** Commands that are checked separately, or that a connection uses to identify itself. */
const OF_CONNECTIONS = ["EVAL", "EVALSHA", "SUBSCRIBE", "INFO", "PING", "CLIENT"];

const story = meshStories(async () => {
  const server = await RedisServer.start({ appendOnly: true });
  const rights = [...TRIED, ...OF_CONNECTIONS].map((command) => `+${command}`);
  await server.ask((redis) =>
    redis.call("ACL", "SETUSER", "mesh", "on", ">secret", "~*", "&*", ...rights),
  );
  const settings = { url: server.url, username: "mesh", password: "secret" };
  return { redis: { server, settings } };
});

story("a mesh works if its Redis user has only the commands that the startup check tests", async (mesh) => {
  const events = new EventClient(`${mesh.http.url}/events?only=task`);
  try {
    await waitFor("the event stream is open", () => events.isOpen);
    const load = mesh.load();
    await mesh.workGoesOn(50);
    await load.stop();
    await waitFor("a completion event has arrived", () => events.told.some(({ status }) => status === "completed"));
    // Most heartbeats only check that the registration is still there.
    await waitFor("heartbeats have renewed the registration more than ten times", async () => {
      const stats = await mesh.redis.ask((redis) => redis.info("commandstats"));
      return Number(/cmdstat_pexpire:calls=(\d+)/.exec(stats)?.[1]) > 10;
    });
    const denied = (await mesh.redis.ask((redis) => redis.call("ACL", "LOG"))) as unknown[];
    expect(denied).toEqual([]);
  } finally {
    events.close();
  }
});
