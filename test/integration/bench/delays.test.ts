// Checks that the simulated hardware is really slower. The tests assert lower bounds, which hold even on a busy
// machine.
import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";
import { MissingToolError, simulate } from "../../../bench/headline/environments.js";

const SYNC = `
  const file = await (await import("node:fs/promises")).open("package.json");
  const operation = () => file.datasync();`;
const ROUND_TRIP = `
  const { connect, createServer } = await import("node:net");
  const { once } = await import("node:events");
  const server = createServer((socket) => socket.pipe(socket)).listen(0, "127.0.0.1");
  await once(server, "listening");
  const socket = connect(server.address().port, "127.0.0.1");
  const operation = () => (socket.write("x"), once(socket, "data"));`;
const PRINT_FASTEST = `
  let fastestMs = Infinity;
  for (let run = 0; run < 50; run += 1) {
    const startedMs = performance.now();
    await operation();
    fastestMs = Math.min(fastestMs, performance.now() - startedMs);
  }
  process.stdout.write(String(fastestMs), () => process.exit());`;

test.for([
  ["slow-disk", 2, SYNC],
  ["links", 1, ROUND_TRIP],
] as const)("%s adds at least %d ms", ([hardware, delayMs, program], context) => {
  let env: NodeJS.ProcessEnv = {};
  try {
    env = simulate(hardware);
  } catch (error) {
    if (!(error instanceof MissingToolError)) throw error;
    context.skip(error.message);
  }
  const args = ["--input-type=module", "--eval", program + PRINT_FASTEST];

  const fastestMs = Number(execFileSync(process.execPath, args, { env, encoding: "utf8" }));

  expect(fastestMs).toBeGreaterThanOrEqual(delayMs);
});
