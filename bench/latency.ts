// Acknowledgement and completion latency at steady rates.
// npm run bench -- latency
import { integerParser } from "../src/cli/context.js";
import { run } from "./measuring/command.js";
import { openLoop } from "./measuring/loops.js";
import { integerList } from "./measuring/number-list.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";
import { selectedSystems, comparisonBenchmark, type ComparisonOptions } from "./systems/options.js";
import type { QueueSystem } from "./systems/queue-system.js";
import { measureInRounds } from "./systems/rounds.js";

interface Options extends ComparisonOptions {
  readonly rates: readonly number[];
  readonly seconds: number;
}

const WARM_UP_PER_SECOND = 200;
const WARM_UP_MS = 3_000;
const QUANTILES = { "p50 ms": 0.5, "p99 ms": 0.99, "p99.9 ms": 0.999 } as const;

const command = comparisonBenchmark(
  "latency",
  "Measures task latency at steady rates. Latency counts from the scheduled submission time, " +
    "even if the client was delayed, to avoid coordinated omission.",
)
  .option(
    "--rates <list>",
    "tasks per second; 10 is an idle system",
    integerList("--rates", 1, 1e5),
    [10, 500, 2_000],
  )
  .option("--seconds <count>", "duration of each rate", integerParser("--seconds", 1, 3_600), 10)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  const systems = await selectedSystems(options);
  const results = new Results("Latency at steady rates", [...systems.keys()]);
  await measureInRounds({
    rounds: options.rounds,
    systems,
    warmUp: async (system) => {
      await openLoop(WARM_UP_PER_SECOND, WARM_UP_MS, () => system.submit(1));
      await system.idle();
    },
    measure: async (system) => {
      for (const rate of options.rates) {
        await measureAtRate(system, rate, options.seconds * 1_000, results);
      }
    },
  });
  results.print();
  results.write(options);
}

async function measureAtRate(
  system: QueueSystem,
  perSecond: number,
  durationMs: number,
  results: Results,
): Promise<void> {
  const workload = `${perSecond.toLocaleString("en")} tasks/s`;
  const startedAtMs = Date.now();
  // A task's data is its scheduled submission time, and its record has its completion time.
  const ackLatenciesMs = await openLoop(perSecond, durationMs, (dueMs) =>
    system.submit(1, { type: "process", data: String(performance.timeOrigin + dueMs) }),
  );
  await system.idle();
  const completed = (await system.completions(ackLatenciesMs.length))
    .map(({ data, atMs }) => ({ dueAtMs: Number(data), atMs }))
    .filter(({ dueAtMs }) => dueAtMs >= startedAtMs);
  const completionLatenciesMs = completed.map(({ dueAtMs, atMs }) => atMs - dueAtMs);
  // If this rate is below the offered rate, the system did not keep up, and its latencies grow with the length
  // of the run.
  const totalMs = completed.reduce((last, { atMs }) => Math.max(last, atMs), 0) - startedAtMs;
  results.add(system.name, workload, "completed/s", (1_000 * completed.length) / totalMs);
  for (const [event, latenciesMs] of Object.entries({
    acknowledged: ackLatenciesMs,
    completed: completionLatenciesMs,
  })) {
    for (const [name, quantile] of Object.entries(QUANTILES)) {
      // With too few samples, the percentile would just be the maximum.
      if (latenciesMs.length * (1 - quantile) < 1) continue;
      results.add(system.name, workload, `${event}, ${name}`, percentile(latenciesMs, quantile));
    }
  }
}
