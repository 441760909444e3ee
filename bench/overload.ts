// Throughput and responsiveness under overload and CPU starvation, compared with BullMQ.
// npm run bench -- overload
import { writeFileSync } from "node:fs";
import { Option } from "commander";
import { integerParser } from "../src/cli/context.js";
import { benchmark, run } from "./measuring/command.js";
import { lineChart } from "./measuring/line-chart.js";
import { integerList } from "./measuring/number-list.js";
import { requireProc } from "./measuring/process-memory.js";
import { Results } from "./measuring/results.js";
import { CASES, curveOf, FLOODS, type Options } from "./overload/cases.js";
import { TARGETS } from "./overload/targets.js";

const systems = Object.keys(TARGETS);
const cases = Object.keys(CASES);
const floods = Object.keys(FLOODS);

const METHOD = `
  Overloads a mesh and BullMQ on Redis, each with one worker and one load generator. The mesh gets
  its batches over HTTP, and the worker counts the completed tasks. BullMQ keeps 500,000 completed
  jobs. Each load runs once, and the benchmark fails if a measurement cannot finish. Requires Linux,
  and Python 3.15 for the "python" flood.

  "curve" warms each system up and finds its peak rate. It then offers multiples of that rate, in
  batches of 100 with at most 256 in flight. Load beyond that limit is not sent. --svg draws this
  curve. "starved" sends batches of 1,000 from eight clients to cold servers. Each busy process has
  its own session, so the scheduler gives it as much CPU time as the whole system.

  "floods" loads only the mesh: with SDK and Python submissions, steps, 256 KB results, reads, 500
  workers that reconnect together, 10,000 listeners, and values at and beyond its limits. During each
  flood and the curve's highest load, a second client probes /health, a submission and a
  cancellation, each ten times per second. The system has recovered once submissions stay under
  100 ms for a second.`;

const command = benchmark("overload", METHOD)
  .addOption(new Option("--cases <names...>", "run only these cases").choices(cases).default(cases))
  .addOption(
    new Option("--only <names...>", "measure only these systems").choices(systems).default(systems),
  )
  .addOption(
    new Option("--floods <names...>", "run only these floods").choices(floods).default(floods),
  )
  .option(
    "--seconds <count>",
    "duration of each load (default: 30 for starved, otherwise 10)",
    integerParser("--seconds", 1, 600),
  )
  .option(
    "--busy <counts>",
    "numbers of busy processes in the starved case",
    integerList("--busy", 0, 64),
    [0, 2, 6, 12],
  )
  .option(
    "--loads <percents>",
    "offered loads in the curve case, as percentages of the peak",
    integerList("--loads", 1, 10_000),
    [50, 100, 200, 500, 1_000],
  )
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  requireProc();
  const results = new Results("Overload", systems);
  for (const name of options.cases) await CASES[name](results, options);
  results.print();
  results.write(options);
  const lines = curveOf(results);
  if (options.svg === undefined || lines.length === 0) return;
  const labels = {
    title: "Throughput under overload",
    x: "offered tasks/s",
    y: "completed tasks/s",
  };
  writeFileSync(options.svg, lineChart(labels, lines));
}
