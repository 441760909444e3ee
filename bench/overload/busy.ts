// Processes that compete with the measured system for the CPU.
import { spawn } from "node:child_process";
import { killProcess } from "../measuring/kill-process.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";

/** The loop also ends if the benchmark is killed before it can clean up. */
const SPIN_SCRIPT = `while kill -0 ${process.pid}; do :; done`;

/** Each process has its own session (`setsid`), because Linux divides the CPU between sessions. */
export async function withBusyProcesses<T>(count: number, work: () => Promise<T>): Promise<T> {
  const children = Array.from({ length: count }, () =>
    spawn("sh", ["-c", SPIN_SCRIPT], { detached: true, stdio: "ignore" }),
  );
  const busy = {
    async stop(): Promise<void> {
      await Promise.all(children.map(killProcess));
    },
  };
  stopOnInterrupt(busy);
  try {
    return await work();
  } finally {
    await busy.stop();
    cancelStopOnInterrupt(busy);
  }
}
