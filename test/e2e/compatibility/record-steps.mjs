// Runs record-steps.ts without a build.
import { runnerImport } from "vite";

await runnerImport(new URL("record-steps.ts", import.meta.url).pathname);
