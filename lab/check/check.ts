// Bundles the learner's code with the simulator, and runs it in a thread, which can
// be stopped if the code never returns.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Worker } from "node:worker_threads";
import { bundle, CompileError } from "../bundle.js";
import type { Solution } from "../exercises.js";
import { failure } from "./properties.js";
import { RUN_TIMEOUT_MS } from "./search.js";
import type { ThreadMessage } from "./thread.js";
import type { Verdict } from "./verdict.js";

/** The search interrupts a run itself. This catches a loop at the top level of the file. */
const SILENCE_MS = 2 * RUN_TIMEOUT_MS;
const MAX_HEAP_MB = 512;

export async function check(solution: Solution): Promise<Verdict> {
  const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-lab-"));
  const program = path.join(directory, "thread.mjs");
  try {
    await bundle("check/thread.ts", solution, program);
    return await runThread(solution, program);
  } catch (error) {
    if (!(error instanceof CompileError)) throw error;
    return failure("compilation", error.message);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

async function runThread(solution: Solution, program: string): Promise<Verdict> {
  const thread = new Worker(program, {
    workerData: solution,
    execArgv: ["--enable-source-maps"],
    resourceLimits: { maxOldGenerationSizeMb: MAX_HEAP_MB },
  });
  let timer: NodeJS.Timeout | undefined;
  try {
    return await new Promise<Verdict>((resolve, reject) => {
      let isLoaded = false;
      const failTermination = (symptom: string): void =>
        resolve(failure("termination", `${symptom} Look for an infinite loop.`));
      const timeoutMessage = `It made no progress for ${SILENCE_MS / 1_000} s.`;
      timer = setTimeout(() => failTermination(timeoutMessage), SILENCE_MS);
      thread.on("message", (message: ThreadMessage) => {
        isLoaded = true;
        if (message.kind === "progress") timer?.refresh();
        else resolve(message);
      });
      thread.on("error", (error: NodeJS.ErrnoException) => {
        if (error.code === "ERR_WORKER_OUT_OF_MEMORY") failTermination("It ran out of memory.");
        else reject(isLoaded ? error : new CompileError(`While loading: ${String(error)}`));
      });
      thread.on("exit", () => resolve(failure("termination", "It exited the process.")));
    });
  } finally {
    clearTimeout(timer);
    await thread.terminate();
  }
}
