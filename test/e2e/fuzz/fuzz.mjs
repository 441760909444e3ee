// The entry point of `npm run fuzz`. Runs main.ts without a build.
import { runnerImport } from "vite";

await runnerImport(new URL("main.ts", import.meta.url).pathname, { logLevel: "error" });
