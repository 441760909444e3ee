// Checks the cost benchmark's counts against known amounts of work.
import { Redis } from "ioredis";
import { expect, onTestFinished, test } from "vitest";
import { countingEnv, processCounts, redisCounts } from "../../../bench/cost/counts.js";
import { Program } from "../../../bench/measuring/program.js";
import { RedisServer } from "../../support/redis-server.js";

/** Sends three messages to itself, and then syncs twice. */
const THREAD = `
  const fs = require("node:fs");
  const http2 = require("node:http2");
  const server = http2.createServer().listen(0, "127.0.0.1", () => {
    const stream = http2.connect("http://127.0.0.1:" + server.address().port).request({ ":method": "POST" });
    for (const message of "abc") stream.write(message);
  });
  server.on("stream", async () => {
    const file = await fs.promises.open("counts.test.ts");
    await file.datasync();
    fs.fsyncSync(file.fd);
    await file.close();
    console.log();
  });`;

test("syncs and messages are counted in a thread that is started as the SDK's is", async () => {
  const program = new Program("counted", {
    folder: new URL(".", import.meta.url),
    env: countingEnv({}),
  });
  onTestFinished(() => program.stop());
  const main = `new worker_threads.Worker(${JSON.stringify(THREAD)}, { eval: true, execArgv: [] })`;
  await program.run(process.execPath, "--eval", main);
  await program.request();

  expect(await processCounts([program.pid ?? Number.NaN])).toMatchObject({ syncs: 2, messages: 3 });
});

test("script calls exclude other commands, also those inside a script", async () => {
  const server = await RedisServer.start();
  const redis = new Redis(server.url);
  onTestFinished(async () => {
    redis.disconnect();
    await server.stop();
  });
  const script = "return redis.call('PING')";
  await redis.eval(script, 0);
  await redis.evalsha(String(await redis.script("LOAD", script)), 0);

  expect(await redisCounts(server.url)).toMatchObject({ "script calls": 2 });
});
