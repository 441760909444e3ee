// Single submissions through the client SDK, compared with HTTP.
// npm run bench -- client
import { integerParser } from "../src/cli/context.js";
import { connect } from "../src/sdk/client/index.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cpuTimeOf } from "./measuring/cpu-time.js";
import { closedLoop } from "./measuring/loops.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";
import { QUEUE } from "./systems/queue-system.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly tasks: number;
  readonly rounds: number;
  readonly inFlight: number;
}

const SETTINGS = { redisSync: "everysec", concurrency: 50, workers: 3 } as const;

const command = benchmark(
  "client",
  "Compares single submissions through the client SDK and over HTTP.",
)
  .option("--tasks <count>", "tasks per measurement", integerParser("--tasks", 100, 1e6), 20_000)
  .option("--rounds <count>", "number of rounds", integerParser("--rounds", 1, 100), 3)
  .option("--in-flight <count>", "concurrent submissions", integerParser("--in-flight", 1, 1e4), 64)
  .action(measure);
await run(command);

async function measure({ tasks, rounds, inFlight, ...output }: Options): Promise<void> {
  const system = await Taskmesh.start(SETTINGS);
  try {
    const nodes = (await system.mesh.http.workers()).map(({ address }) => address);
    const client = await connect({ nodes });
    const submitters = new Map<string, () => Promise<unknown>>([
      ["client", () => client.submit("process", "", { queue: QUEUE })],
      ["HTTP", () => system.submit(1)],
    ]);
    const results = new Results("Submissions by client and HTTP", [...submitters.keys()]);
    const workload = `single submissions, ${inFlight} in flight`;
    for (const submit of submitters.values()) await closedLoop(tasks / 4, inFlight, submit);
    for (let round = 0; round < rounds; round += 1) {
      const order = round % 2 === 0 ? [...submitters] : [...submitters].toReversed();
      for (const [name, submit] of order) {
        await system.idle();
        let latenciesMs: readonly number[] = [];
        let totalMs = 0;
        const cpu = await cpuTimeOf(await system.parts(), async () => {
          const startedMs = performance.now();
          latenciesMs = await closedLoop(tasks, inFlight, submit);
          totalMs = performance.now() - startedMs;
          await system.idle();
        });
        results.add(name, workload, "acknowledged/s", (1_000 * tasks) / totalMs);
        results.add(name, workload, "acknowledged, p50 ms", percentile(latenciesMs, 0.5));
        results.add(name, workload, "acknowledged, p99 ms", percentile(latenciesMs, 0.99));
        results.addCpu(name, workload, cpu, tasks);
      }
    }
    await client.close();
    results.print();
    results.write(output);
  } finally {
    await system.stop();
  }
}
