// Entry point of `npm run torture`. Runs main.ts without a build.
import { runnerImport } from "vite";

await runnerImport(new URL("main.ts", import.meta.url).pathname);
