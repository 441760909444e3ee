// The workloads of the BullMQ benchmark. Each drives application.mjs on a server of its own.
import { setTimeout as sleep } from "node:timers/promises";
import { cpuTimeOf } from "../measuring/cpu-time.js";
import { formatAmount } from "../measuring/format.js";
import { repeatFor, WARM_UP_MS } from "../measuring/loops.js";
import { Program } from "../measuring/program.js";
import type { Server } from "./servers.js";

export interface Sizes {
  readonly jobs: number;
  readonly concurrency: number;
  readonly backlogs: readonly number[];
  readonly bursts: readonly number[];
  readonly queues: number;
  readonly idleSeconds: number;
  readonly warmUp?: number;
  readonly seconds: number;
}

/** Values by metric. */
export type Metrics = Readonly<Record<string, number>>;

const RUNNING_JOBS = 10;
export const TAKEOVER_METRIC = "seconds until all run on another worker";
export const LIST_GROWTH_METRIC = "largest backlog / smallest";
export const LOGGING_METRICS = { time: "ms until it completes", memory: "peak MB of the worker" };
export const AWAITED_METRICS = {
  add: "add, calls per s",
  getJob: "getJob, calls per s",
  oneSlot: "one slot, no-op jobs per s",
  tenSlots: "ten slots, 10 ms jobs per s",
};
const AWAITED_REQUESTS = {
  [AWAITED_METRICS.add]: { command: "awaitAdds" },
  [AWAITED_METRICS.getJob]: { command: "awaitReads" },
  [AWAITED_METRICS.oneSlot]: { command: "drain", concurrency: 1 },
  [AWAITED_METRICS.tenSlots]: { command: "drain", concurrency: 10, jobMs: 10 },
};
/** The rate that is assumed until one has been measured. */
const INITIAL_RATE = 50;

export const WORKLOADS = {
  awaited: {
    label: "one call at a time, and Redis with appendfsync always",
    measure: measureAwaited,
  },
  plain: { label: "plain jobs", measure: throughputOf("plain") },
  ids: { label: "jobs with IDs", measure: throughputOf("ids") },
  deduplication: {
    label: "jobs with distinct deduplication IDs",
    measure: throughputOf("deduplication"),
  },
  limiter: { label: "a worker with a limiter that never blocks", measure: throughputOf("limiter") },
  flows: { label: "jobs in flows of a parent and four children", measure: throughputOf("flows") },
  burst: { label: "unawaited calls", measure: measureBursts },
  logging: { label: "a sandboxed job that logs rows", measure: loggingOf(false) },
  progress: {
    label: "a sandboxed job that logs rows and reports progress",
    measure: loggingOf(true),
  },
  list: { label: "listing jobs behind a backlog", measure: measureListing },
  idle: { label: "idle queues, each with a worker", measure: measureIdle },
  takeover: {
    label: `kill -9 of a worker with ${RUNNING_JOBS} jobs`,
    measure: (server: Server) => measureTakeover(server),
  },
};
export type Workload = keyof typeof WORKLOADS;

function warmUpMsOf({ nodePids }: Server, seconds: number | undefined): number {
  return seconds === undefined
    ? WARM_UP_MS[nodePids.length > 0 ? "mesh" : "peer"]
    : 1_000 * seconds;
}

function throughputOf(variant: string): (server: Server, sizes: Sizes) => Promise<Metrics> {
  return (server, { jobs, concurrency, warmUp }) =>
    withApplication(server, async (application) => {
      let passes = 0;
      const pass = async (): Promise<Metrics> => {
        passes += 1;
        const request = (command: string) =>
          application.request<Metrics>({
            command,
            name: `${command}-${passes}`,
            variant,
            jobs,
            concurrency,
          });
        return { ...(await request("backlog")), ...(await request("stream")) };
      };
      await repeatFor(warmUpMsOf(server, warmUp), pass);
      return pass();
    });
}

/** Each pass takes its number of jobs from the rates of the previous one. */
function measureAwaited(server: Server, { warmUp, seconds }: Sizes): Promise<Metrics> {
  return withApplication(server, async (application) => {
    const rates: Record<string, number> = {};
    let queues = 0;
    const pass = async (passSeconds: number): Promise<void> => {
      for (const [metric, request] of Object.entries(AWAITED_REQUESTS)) {
        const jobs = Math.ceil(passSeconds * (rates[metric] ?? INITIAL_RATE));
        queues += 1;
        rates[metric] = await application.request({ ...request, name: `queue-${queues}`, jobs });
      }
    };
    await repeatFor(warmUpMsOf(server, warmUp), () => pass(1));
    await pass(seconds);
    return rates;
  });
}

function measureBursts(server: Server, { bursts }: Sizes): Promise<Metrics> {
  return withApplication(server, async (application) => {
    const burst = (name: string, jobs: number) =>
      application.request<Metrics>({ command: "burst", name, jobs });
    await burst("warm-up", Math.min(...bursts));
    const metrics: Record<string, number> = {};
    for (const calls of bursts)
      for (const [method, ms] of Object.entries(await burst(`burst-${calls}`, calls)))
        metrics[`${method}, ms for ${formatAmount(calls)}`] = ms;
    return metrics;
  });
}

function loggingOf(withProgress: boolean): (server: Server, sizes: Sizes) => Promise<Metrics> {
  return (server, { jobs }) =>
    withApplication(server, async (application) => {
      const request = { command: "logging", name: "logging", jobs, withProgress };
      const { ms, megabytes } = await application.request<{ ms: number; megabytes: number }>(
        request,
      );
      return { [LOGGING_METRICS.time]: ms, [LOGGING_METRICS.memory]: megabytes };
    });
}

function measureListing(server: Server, { backlogs, concurrency }: Sizes): Promise<Metrics> {
  return withApplication(server, async (application) => {
    const list = (name: string, jobs: number) =>
      application.request<Metrics>({ command: "list", name, jobs, concurrency });
    const sizes = [...new Set(backlogs)].toSorted((a, b) => a - b);
    const warmUp = await list("warm-up", Math.min(...sizes));
    const timesMs: Metrics[] = [];
    for (const jobs of sizes) timesMs.push(await list(`list-${jobs}`, jobs));
    const metrics: Record<string, number> = {};
    for (const call of Object.keys(warmUp)) {
      const msAt = (at: number): number => timesMs.at(at)?.[call] ?? Number.NaN;
      for (const [at, jobs] of sizes.entries())
        metrics[`${call}, ms behind ${formatAmount(jobs)}`] = msAt(at);
      if (sizes.length > 1) metrics[`${call}, ${LIST_GROWTH_METRIC}`] = msAt(-1) / msAt(0);
    }
    return metrics;
  });
}

function measureIdle(server: Server, { queues, idleSeconds }: Sizes): Promise<Metrics> {
  return withApplication(server, async (application) => {
    const idleMs = 1_000 * idleSeconds;
    await application.request({ command: "idle", name: "idle", queues });
    // New processes first collect their startup garbage.
    await sleep(idleMs);
    const parts = [
      ...application.parts().map((part) => ({ ...part, name: "application" })),
      { name: "all servers", processes: [server.pids] },
    ];
    const cpu = await cpuTimeOf(parts, () => sleep(idleMs));
    const usages = (cpu?.parts ?? []).map(
      ({ name, ms }) => [`% of a core, ${name}`, (100 * ms) / idleMs] as const,
    );
    return {
      ...Object.fromEntries(usages),
      ...(await application.request<Metrics>({ command: "errors" })),
    };
  });
}

/** Both workers have BullMQ's default locks, and the second is connected before the first is killed. */
export function measureTakeover(server: Server, onKilled?: () => void): Promise<Metrics> {
  const request = { name: "takeover", jobs: RUNNING_JOBS };
  return withApplication(server, (victim) =>
    withApplication(server, async (survivor) => {
      for (const command of ["add", "hold", "held"]) await victim.request({ ...request, command });
      await survivor.request({ ...request, command: "hold" });
      const killedMs = performance.now();
      await victim.stop();
      onKilled?.();
      await survivor.request({ ...request, command: "held" });
      return { [TAKEOVER_METRIC]: (performance.now() - killedMs) / 1_000 };
    }),
  );
}

async function withApplication<T>(
  { backend }: Server,
  use: (application: Program) => Promise<T>,
): Promise<T> {
  const application = new Program("BullMQ", { folder: new URL("./", import.meta.url) });
  await application.run(process.execPath, "application.mjs", JSON.stringify(backend));
  try {
    return await use(application);
  } finally {
    await application.stop();
  }
}
