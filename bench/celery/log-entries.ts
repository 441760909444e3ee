// Counts the log entries of a Celery task, and those of a fleet of idle workers.
import { setTimeout as sleep } from "node:timers/promises";
import { print } from "../../src/cli/terminal/output.js";
import type { OutputOptions } from "../measuring/command.js";
import { Results } from "../measuring/results.js";
import { Taskmesh } from "../systems/taskmesh.js";
import { Deployment, type Settings } from "./deployment.js";

const TASKS = 30;
/** Five heartbeats of each worker. */
const IDLE_MS = 10_000;

export interface EntriesPlan extends OutputOptions {
  readonly rounds: number;
  readonly idleWorkers: number;
}

export async function countLogEntries(plan: EntriesPlan, settings: Settings): Promise<void> {
  const system = await Taskmesh.start({ workers: 3, concurrency: 1, redisSync: "everysec" });
  const { http } = system.mesh;
  let celery: Deployment | undefined;
  try {
    const [node] = await http.workers();
    celery = new Deployment("Celery on taskmesh", { url: `taskmesh://${node?.address}` }, settings);
    const { name } = celery;
    const results = new Results("Log entries of Celery", [name]);
    const record = async (workload: string, metric: string, run: () => Promise<number>) => {
      for (let round = 1; round <= plan.rounds; round += 1) {
        print(`round ${round} of ${plan.rounds}: ${workload}`);
        const { commitIndex } = await http.cluster();
        const units = await run();
        const entries = (await http.cluster()).commitIndex - commitIndex;
        results.add(name, workload, metric, entries / units);
      }
    };

    const runTask = await celery.startSilentWorker();
    await record("10 ms tasks, one at a time", "entries per task", async () => {
      for (let count = 0; count < TASKS; count += 1) await runTask("sleep_10ms");
      return TASKS;
    });
    print(`starting ${plan.idleWorkers} workers`);
    await celery.startIdleWorkers(plan.idleWorkers);
    await record(`${plan.idleWorkers} idle workers`, "entries per s", async () => {
      const startedAtMs = performance.now();
      await sleep(IDLE_MS);
      return (performance.now() - startedAtMs) / 1_000;
    });
    results.print();
    results.write(plan);
  } finally {
    await celery?.stop();
    await system.stop();
  }
}
