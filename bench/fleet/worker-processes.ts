// Starts processes that run worker.mjs, and counts their messages and wakeups from outside.
import { readdirSync, readFileSync } from "node:fs";
import { countingEnv, processCounts } from "../cost/counts.js";
import { Program } from "../measuring/program.js";

export interface WorkerSettings {
  /** A built clone, whose SDK is used. */
  readonly checkout: string;
  readonly kind: "native" | "bullmq";
  /** Each has its own concurrency limit, or its own BullMQ worker. */
  readonly queues: readonly string[];
  readonly nodes: string[];
  /** Runs BullMQ on this Redis instead of the mesh. */
  readonly redisPort?: number;
  /** Turns off the timer that BullMQ itself runs for each worker. */
  readonly skipLockRenewal?: boolean;
}

export interface Rates {
  /** gRPC messages that a process sends per second. */
  readonly messages: number;
  /** How often per second any of its threads wakes. */
  readonly wakeups: number;
}

export function workerProgram(): Program {
  const folder = new URL(".", import.meta.url);
  return new Program("worker", { folder, env: countingEnv({}), detached: false });
}

/** Resolves once its workers have connected. */
export async function startWorker(program: Program, settings: WorkerSettings): Promise<void> {
  await program.run(process.execPath, "worker.mjs", JSON.stringify(settings));
  await program.request();
}

/** The means over the processes during `work`. */
export async function ratesOf(
  programs: readonly Program[],
  work: () => Promise<unknown>,
): Promise<Rates> {
  const pids = programs.flatMap(({ pid }) => pid ?? []);
  const countMessages = async (): Promise<number> =>
    (await processCounts(pids))["messages"] ?? Number.NaN;
  const countWakeups = (): number => pids.reduce((sum, pid) => sum + wakeupsOf(pid), 0);
  // Counting the messages wakes the processes, so it surrounds the other count.
  const startMs = performance.now();
  const messagesBefore = await countMessages();
  const [wakeupsBefore, workStartMs] = [countWakeups(), performance.now()];
  await work();
  const wakeups = (countWakeups() - wakeupsBefore) / (performance.now() - workStartMs);
  const messages = ((await countMessages()) - messagesBefore) / (performance.now() - startMs);
  return { messages: (1_000 * messages) / pids.length, wakeups: (1_000 * wakeups) / pids.length };
}

/** A thread gives up the CPU voluntarily each time that it goes to sleep. */
function wakeupsOf(pid: number): number {
  return readdirSync(`/proc/${pid}/task`).reduce((sum, thread) => {
    const status = readFileSync(`/proc/${pid}/task/${thread}/status`, "utf8");
    return sum + Number(/^voluntary_ctxt_switches:\s+(\d+)/m.exec(status)?.[1]);
  }, 0);
}
