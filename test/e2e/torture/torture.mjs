// Entry point of `npm run torture`. Runs a main.ts without a build.
import { runnerImport } from "vite";

const main = process.argv.includes("--machines") ? "machines/main.ts" : "main.ts";
await runnerImport(new URL(main, import.meta.url).pathname);
