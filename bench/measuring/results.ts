// Collects a benchmark's results per round and reports them as a table or JSON.
import { writeFileSync } from "node:fs";
import { print } from "../../src/cli/terminal/output.js";
import { table } from "../../src/cli/terminal/table.js";
import { barChart } from "./bar-chart.js";
import type { OutputOptions } from "./command.js";
import type { CpuTime } from "./cpu-time.js";
import { formatAmount, formatRatio, formatSpread } from "./format.js";
import { machineLines, thisMachine } from "./machine.js";
import { ratioSpreadOf, type Row, spreadOf } from "./statistics.js";

const CPU_METRIC = "CPU µs per task";
const TOTAL_CPU_METRIC = `${CPU_METRIC}, total`;

export class Results {
  readonly #rows: (Row & { readonly samples: Map<string, number[]> })[] = [];

  readonly #systems: readonly string[];

  /** @param systems the systems to compare. The table shows the ratio of the first to each of the others. */
  constructor(
    readonly title: string,
    systems: readonly string[],
  ) {
    this.#systems = systems;
  }

  /** The systems that have results. */
  get systems(): readonly string[] {
    return this.#systems.filter((name) => this.#rows.some(({ samples }) => samples.has(name)));
  }

  get rows(): readonly Row[] {
    return this.#rows;
  }

  add(system: string, workload: string, metric: string, value: number): void {
    let row = this.#rows.find((one) => one.workload === workload && one.metric === metric);
    if (row === undefined) {
      row = { workload, metric, samples: new Map() };
      // Some rows belong to only one system. Keep them next to the other rows of the same workload.
      const last = this.#rows.findLastIndex((one) => one.workload === workload);
      this.#rows.splice(last < 0 ? this.#rows.length : last + 1, 0, row);
    }
    const systemSamples = row.samples.get(system) ?? [];
    row.samples.set(system, [...systemSamples, value]);
  }

  /** Adds a row per part and one for the total, unless CPU time is unavailable. */
  addCpu(system: string, workload: string, cpu: CpuTime | undefined, tasks: number): void {
    if (cpu === undefined) return;
    this.add(system, workload, TOTAL_CPU_METRIC, (1_000 * cpu.totalMs) / tasks);
    for (const { name, ms } of cpu.parts) {
      this.add(system, workload, `${CPU_METRIC}, ${name}`, (1_000 * ms) / tasks);
    }
  }

  /** Prints medians, with ranges if there were several rounds. */
  print(): void {
    const [baseline = "", ...others] = this.systems;
    const cells = this.#rows.map(({ metric, samples }) => {
      const samplesOf = (system: string) => samples.get(system) ?? [];
      const output = this.systems.map((system) =>
        formatSpread(spreadOf(samplesOf(system)), formatAmount),
      );
      const ratios = others.map((other) => ratioSpreadOf(samplesOf(baseline), samplesOf(other)));
      return [`  ${metric}`, ...output, ...ratios.map((ratio) => formatSpread(ratio, formatRatio))];
    });
    const titles = ["", ...this.systems, ...others.map((other) => `ratio to ${other}`)];
    const [head, ...lines] = table(titles, cells);
    print();
    for (const line of machineLines(thisMachine(), this.systems)) print(line);
    print(head);
    for (const [at, line] of lines.entries()) {
      const workload = this.#rows[at]?.workload ?? "";
      if (workload !== this.#rows[at - 1]?.workload) print(workload);
      print(line);
    }
  }

  /** Writes the requested JSON and SVG files. */
  write(options: OutputOptions): void {
    const { json, svg } = options;
    if (json !== undefined) writeFileSync(json, this.#json(options));
    if (svg === undefined) return;
    const chartRows = this.#rows.filter(
      ({ metric }) => !metric.startsWith(CPU_METRIC) || metric === TOTAL_CPU_METRIC,
    );
    writeFileSync(svg, barChart(this.title, this.systems, chartRows));
  }

  /** Includes each round's values and the machine details. */
  #json(options: OutputOptions): string {
    const rows = this.#rows.map(({ workload, metric, samples }) => ({
      work: workload,
      figure: metric,
      systems: Object.fromEntries(
        [...samples].map(([system, rounds]) => [system, { ...spreadOf(rounds), rounds }]),
      ),
    }));
    const output = {
      title: this.title,
      at: new Date().toISOString(),
      machine: thisMachine(),
      options,
      rows,
    };
    return `${JSON.stringify(output, undefined, 2)}\n`;
  }
}
