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

const command = benchmark(
  "overload",
  "Overloads each system. For the curve case, --svg draws the throughput curve.",
)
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
