// The workloads, and the measurements that are the same on every broker.
import { waitFor } from "../../test/support/wait-for.js";
import type { OutputOptions } from "../measuring/command.js";
import { repeatFor } from "../measuring/loops.js";
import { percentile } from "../measuring/statistics.js";
import type { Deployment } from "./deployment.js";

export const WORKLOADS = {
  noop: "no-op tasks",
  sleep_10ms: "10 ms tasks",
  delay: "delay()",
  takeover: "a worker is killed, acks_late",
  freeze: "the leader's machine freezes",
} as const;
export type Workload = keyof typeof WORKLOADS;

const DELAY_CALLS = 500;
export const TAKEOVER_METRIC = "s until the task restarts";

export interface Plan extends OutputOptions {
  readonly workloads: readonly Workload[];
  readonly rounds: number;
  readonly tasks: number;
}

/** Consecutive calls and 10 ms tasks cover the code of every workload, including early acknowledgements. */
export async function warmUp(system: Deployment, tasks: number, minMs: number): Promise<void> {
  await repeatFor(minMs, () => system.throughput("sleep_10ms", tasks, 1));
}

export async function measure(
  system: Deployment,
  workload: Exclude<Workload, "freeze">,
  tasks: number,
): Promise<Record<string, number>> {
  switch (workload) {
    case "noop":
    case "sleep_10ms":
      return { "completed per s": await system.throughput(workload, tasks) };
    case "delay": {
      const delaysMs = await system.delaysMs(DELAY_CALLS);
      return { "p50 ms": percentile(delaysMs, 0.5), "p99 ms": percentile(delaysMs, 0.99) };
    }
    case "takeover": {
      const takeover = await system.killWorker();
      const seconds = await waitFor("the task restarts", () => takeover.seconds());
      await takeover.stop();
      return { [TAKEOVER_METRIC]: seconds };
    }
  }
}
