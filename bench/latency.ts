// Acknowledgement and completion latency at steady rates.
// npm run bench -- latency
import { integer } from "../src/cli/context.js";
import { run } from "./measuring/command.js";
import { openLoop } from "./measuring/loops.js";
import { wholeNumbers } from "./measuring/number-list.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";
import { chosen, comparison, type ComparisonOptions } from "./systems/options.js";
import type { QueueSystem } from "./systems/queue-system.js";
import { inTurn } from "./systems/turns.js";

interface Options extends ComparisonOptions {
  readonly rates: readonly number[];
  readonly seconds: number;
}

const WARM_UP_PER_SECOND = 200;
const WARM_UP_MS = 3_000;
const SHARES = { "p50 ms": 0.5, "p99 ms": 0.99, "p99.9 ms": 0.999 } as const;

const command = comparison(
  "latency",
  "Measures task latency at steady rates. Latency counts from the scheduled submission time, " +
    "even if the client was delayed, to avoid coordinated omission.",
)
  .option(
    "--rates <list>",
    "tasks per second; 10 is an idle system",
    wholeNumbers("--rates", 1, 1e5),
    [10, 500, 2_000],
  )
  .option("--seconds <count>", "duration of each rate", integer("--seconds", 1, 3_600), 10)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  const systems = await chosen(options);
  const results = new Results("Latency at steady rates", [...systems.keys()]);
  await inTurn({
    rounds: options.rounds,
    systems,
    warmUp: async (system) => {
      await openLoop(WARM_UP_PER_SECOND, WARM_UP_MS, () => system.submit(1));
      await system.idle();
    },
    measure: async (system) => {
      for (const rate of options.rates) {
        await atRate(system, rate, options.seconds * 1_000, results);
      }
    },
  });
  results.print();
  results.write(options);
}

async function atRate(
  system: QueueSystem,
  perSecond: number,
  forMs: number,
  results: Results,
): Promise<void> {
  const work = `${perSecond.toLocaleString("en")} tasks/s`;
  const startedAtMs = Date.now();
  // A task's data is its scheduled submission time, and its record has its completion time.
  const responsesMs = await openLoop(perSecond, forMs, (dueMs) =>
    system.submit(1, { type: "process", data: String(performance.timeOrigin + dueMs) }),
  );
  await system.idle();
  const ended = (await system.completions(responsesMs.length))
    .map(({ data, atMs }) => ({ dueAtMs: Number(data), atMs }))
    .filter(({ dueAtMs }) => dueAtMs >= startedAtMs);
  const endsMs = ended.map(({ dueAtMs, atMs }) => atMs - dueAtMs);
  // If this rate is below the offered rate, the system did not keep up, and its latencies grow with the length
  // of the run.
  const allMs = ended.reduce((last, { atMs }) => Math.max(last, atMs), 0) - startedAtMs;
  results.add(system.name, work, "completed/s", (1_000 * ended.length) / allMs);
  for (const [what, tookMs] of Object.entries({ acknowledged: responsesMs, completed: endsMs })) {
    for (const [name, share] of Object.entries(SHARES)) {
      // With too few samples, the percentile would just be the maximum.
      if (tookMs.length * (1 - share) < 1) continue;
      results.add(system.name, work, `${what}, ${name}`, percentile(tookMs, share));
    }
  }
}
