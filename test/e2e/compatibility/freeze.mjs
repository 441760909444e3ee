// Entry point of `npm run freeze`. Runs freeze.ts without a build.
import { runnerImport } from "vite";

await runnerImport(new URL("freeze.ts", import.meta.url).pathname);
