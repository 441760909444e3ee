// Tests that the Redis permissions checked on connection cover every command that a mesh uses.
import { readFileSync } from "node:fs";
import { expect } from "vitest";
import { EventClient } from "../../../support/event-client.js";
import { meshTests } from "../../../support/mesh-tests.js";
import { RedisServer } from "../../../support/redis-server.js";
import { waitFor } from "../../../support/wait-for.js";

const CHECKED_COMMANDS = [
  ...readFileSync("src/platform/redis/scripts/access.lua", "utf8").matchAll(/\{ "([A-Z]+)"/g),
].map(([, command = ""]) => command);
/** Commands that are checked separately, or that a connection uses to identify itself. */
const CONNECTION_COMMANDS = ["EVAL", "EVALSHA", "SUBSCRIBE", "INFO", "PING", "CLIENT"];

const meshTest = meshTests(async () => {
  const server = await RedisServer.start({ appendOnly: true });
  const permissions = [...CHECKED_COMMANDS, ...CONNECTION_COMMANDS].map((command) => `+${command}`);
  await server.withClient((redis) =>
    redis.call("ACL", "SETUSER", "mesh", "on", ">secret", "~*", "&*", ...permissions),
  );
  const settings = { url: server.url, username: "mesh", password: "secret" };
  return { redis: { server, settings } };
});

meshTest(
  "a mesh works if its Redis user has only the commands that the startup check tests",
  async (mesh) => {
    const events = new EventClient(`${mesh.http.url}/events?only=task`);
    try {
      await waitFor("the event stream is open", () => events.isOpen);
      const load = mesh.load();
      await mesh.waitForAcknowledgements(50);
      await load.stop();
      await waitFor("a completion event has arrived", () =>
        events.changes.some(({ status }) => status === "completed"),
      );
      // Most heartbeats only check that the registration is still there.
      await waitFor("heartbeats have renewed the registration more than ten times", async () => {
        const stats = await mesh.redis.withClient((redis) => redis.info("commandstats"));
        return Number(/cmdstat_pexpire:calls=(\d+)/.exec(stats)?.[1]) > 10;
      });
      const denied = (await mesh.redis.withClient((redis) =>
        redis.call("ACL", "LOG"),
      )) as unknown[][];
      expect(denied.map((entry) => entry[entry.indexOf("object") + 1])).toEqual([]);
    } finally {
      events.close();
    }
  },
);
