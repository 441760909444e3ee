#!/usr/bin/env node
// The `taskmesh` command. It runs any missing setup, then the built CLI in this process.
import { printSetupError, setup } from "./setup.mjs";

// A node's threads and processes compare lease deadlines, and only Node.js gives them one monotonic clock.
const runsNode = ["up", "server", "node"].includes(process.argv[2] ?? "");
if (runsNode && ("bun" in process.versions || "deno" in process.versions)) {
  console.error(
    `taskmesh: nodes need Node.js, not Bun or Deno: run "npx taskmesh ${process.argv[2]}"`,
  );
  process.exit(1);
}

// Shell completion runs on every key press, so it skips the setup.
const isCompletion = process.argv[2] === "completion" && process.argv[3] === "answer";
try {
  if (!isCompletion) await setup();
} catch (error) {
  printSetupError(error);
  process.exit(1);
}
const main = new URL("../../dist/cli/main.js", import.meta.url);
const { run } = await import(main.href);
await run(process.argv.slice(2));
