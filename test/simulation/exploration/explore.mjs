// The entry point of `npm run explore`. Compiles the core and the explorer, and runs the explorer.
import { spawn } from "node:child_process";
import { join } from "node:path";
import { compile, remove } from "../raft/compile.mjs";

if (process.argv.includes("--mutations")) {
  await import("./mutations.mjs");
} else {
  const folder = compile(new Map(), { isOpen: true });
  process.on("exit", () => remove(folder));
  const main = join(folder, "test/simulation/exploration/main.js");
  const args = ["--enable-source-maps", main, ...process.argv.slice(2)];
  // Use a child process, because the search blocks the event loop and cannot handle signals.
  const child = spawn(process.execPath, args, { stdio: "inherit" });
  process.on("exit", () => child.kill("SIGKILL"));
  for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(130));
  child.on("exit", (code) => process.exit(code ?? 1));
}
