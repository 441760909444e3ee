// Loads several builds in lockstep, and measures what each uses.
import { setTimeout as sleep } from "node:timers/promises";
import { cpuTimeOf } from "../measuring/cpu-time.js";
import { percentile, spreadOf } from "../measuring/statistics.js";
import type { Timings } from "./application.js";
import { type Deployment, SERVER_PARTS } from "./deployment.js";

/**
 * Each second of load starts once every build has finished the previous one. If one build falls behind, the
 * rate therefore drops for all of them.
 * @returns the timings of each second, in the order of `deployments`
 */
export async function runLoad(
  deployments: readonly Pick<Deployment, "runSecond">[],
  seconds: number,
): Promise<readonly (readonly (Timings | undefined)[])[]> {
  const timings = [];
  const startMs = performance.now();
  do {
    const second = Promise.all(deployments.map((deployment) => deployment.runSecond()));
    await Promise.all([second, sleep(1_000)]);
    timings.push(await second);
  } while (Math.round((performance.now() - startMs) / 1_000) < seconds);
  return timings;
}

/** Returns the metrics of each build, by its name. They are per task, or per second if there is no load. */
export async function measureWindow(
  deployments: readonly Deployment[],
  seconds: number,
): Promise<ReadonlyMap<string, ReadonlyMap<string, number>>> {
  const countsBefore = await Promise.all(deployments.map((deployment) => deployment.counts()));
  const parts = deployments.map((deployment) => deployment.parts());
  const startMs = performance.now();
  const running = runLoad(deployments, seconds);
  const cpuTimes = await Promise.all(parts.map((one) => cpuTimeOf(one, () => running)));
  const elapsedSeconds = (performance.now() - startMs) / 1_000;
  const countsAfter = await Promise.all(deployments.map((deployment) => deployment.counts()));
  const timings = await running;

  const metricsOf = ({ load }: Deployment, at: number): ReadonlyMap<string, number> => {
    const units = load === undefined ? elapsedSeconds : load.rate * timings.length;
    const [unit, cpuMetric, cpuScale] =
      load === undefined ? ["s", "% of a core", 0.1] : ["task", "CPU µs per task", 1_000];
    const { totalMs = Number.NaN, parts: used = [] } = cpuTimes[at] ?? {};
    const metrics = new Map<string, number>();
    const servers = used.filter(({ name }) => SERVER_PARTS.includes(name));
    const serversMs = servers.reduce((sum, { ms }) => sum + ms, 0);
    for (const { name, ms } of [
      { name: "total", ms: totalMs },
      { name: "servers", ms: serversMs },
      ...used,
    ])
      metrics.set(`${cpuMetric}, ${name}`, (cpuScale * ms) / units);
    for (const [name, count] of Object.entries(countsAfter[at] ?? {}))
      metrics.set(`${name} per ${unit}`, (count - (countsBefore[at]?.[name] ?? 0)) / units);
    if (load === undefined) return metrics;
    const own = timings.flatMap((second) => second[at] ?? []);
    const waitsMs = own.flatMap((second) => second.waitsMs ?? []);
    const finishesMs = own.flatMap((second) => second.finishMs ?? []);
    metrics.set("call, p50 ms", spreadOf(own.flatMap(({ callsMs }) => callsMs)).median);
    if (finishesMs.length > 0)
      metrics.set("call to last task, p50 ms", spreadOf(finishesMs).median);
    for (const rank of waitsMs.length > 0 ? [50, 99] : [])
      metrics.set(`call to start, p${rank} ms`, percentile(waitsMs, rank / 100));
    return metrics.set("tasks per s", units / elapsedSeconds);
  };
  return new Map(deployments.map((one, at) => [one.name, metricsOf(one, at)]));
}
