// Bundles the learner's code with the real core and the simulator, and runs it in a thread, which can
// be stopped if the code never returns.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Worker } from "node:worker_threads";
import { build } from "rolldown";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { CompileError, type Solution, substitute } from "../rules/substitute.js";
import { property } from "./properties.js";
import type { ThreadMessage } from "./thread.js";
import { failure, type Verdict } from "./verdict.js";

/** One run normally takes well under a second. */
const RUN_TIMEOUT_MS = 6_000;
const MAX_HEAP_MB = 512;

export async function check(solution: Solution): Promise<Verdict> {
  const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-lab-"));
  const bundle = path.join(directory, "thread.mjs");
  try {
    await bundleThread(solution, bundle);
    return await runThread(solution, bundle);
  } catch (error) {
    if (!(error instanceof CompileError)) throw error;
    return failure(property("compilation"), error.message);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

async function bundleThread(solution: Solution, file: string): Promise<void> {
  try {
    await build({
      input: path.join(packageRoot, "lab/check/thread.ts"),
      platform: "node",
      logLevel: "silent",
      plugins: [substitute([solution], "compare")],
      output: { file, sourcemap: "inline" },
    });
  } catch (error) {
    throw new CompileError(error);
  }
}

async function runThread(solution: Solution, bundle: string): Promise<Verdict> {
  const thread = new Worker(bundle, {
    workerData: solution,
    execArgv: ["--enable-source-maps"],
    resourceLimits: { maxOldGenerationSizeMb: MAX_HEAP_MB },
  });
  let timer: NodeJS.Timeout | undefined;
  try {
    return await new Promise<Verdict>((resolve, reject) => {
      let isLoaded = false;
      const failTermination = (symptom: string): void =>
        resolve(failure(property("termination"), `${symptom} Look for an infinite loop.`));
      const timeoutMessage = `One run took more than ${RUN_TIMEOUT_MS / 1_000} s.`;
      timer = setTimeout(() => failTermination(timeoutMessage), RUN_TIMEOUT_MS);
      thread.on("message", (message: ThreadMessage) => {
        isLoaded = true;
        if (message.kind === "progress") timer?.refresh();
        else resolve(message);
      });
      thread.on("error", (error: NodeJS.ErrnoException) => {
        if (error.code === "ERR_WORKER_OUT_OF_MEMORY") failTermination("It ran out of memory.");
        else reject(isLoaded ? error : new CompileError(`While loading: ${String(error)}`));
      });
      thread.on("exit", () => resolve(failure(property("termination"), "It exited the process.")));
    });
  } finally {
    clearTimeout(timer);
    await thread.terminate();
  }
}
