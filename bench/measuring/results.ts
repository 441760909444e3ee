// Collects a benchmark's results per round and reports them as a table or JSON.
import { writeFileSync } from "node:fs";
import { print } from "../../src/cli/terminal/output.js";
import { table } from "../../src/cli/terminal/table.js";
import { barChart } from "./bar-chart.js";
import type { OutputOptions } from "./command.js";
import type { CpuTime } from "./cpu-time.js";
import { amountText, ratioText, spreadText } from "./figure-text.js";
import { machineLines, thisMachine } from "./machine.js";
import { ratioSpreadOf, type Row, spreadOf } from "./statistics.js";

const CPU = "CPU µs per task";
const CPU_ALL = `${CPU}, total`;

export class Results {
  readonly #rows: (Row & { readonly samples: Map<string, number[]> })[] = [];

  readonly #systems: readonly string[];

  /** @param systems the table has the ratio of the first system to each of the others */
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

  add(system: string, work: string, figure: string, value: number): void {
    let row = this.#rows.find((one) => one.work === work && one.figure === figure);
    if (row === undefined) {
      row = { work, figure, samples: new Map() };
      // Some rows belong to only one system. Keep them next to the other rows of the same workload.
      const last = this.#rows.findLastIndex((one) => one.work === work);
      this.#rows.splice(last < 0 ? this.#rows.length : last + 1, 0, row);
    }
    const ofSystem = row.samples.get(system) ?? [];
    row.samples.set(system, [...ofSystem, value]);
  }

  /** Adds a row per part and one for the total, unless CPU time is unavailable. */
  addCpu(system: string, work: string, cpu: CpuTime | undefined, tasks: number): void {
    if (cpu === undefined) return;
    this.add(system, work, CPU_ALL, (1_000 * cpu.allMs) / tasks);
    for (const { name, ms } of cpu.parts) {
      this.add(system, work, `${CPU}, ${name}`, (1_000 * ms) / tasks);
    }
  }

  /** Prints medians, with ranges if there were several rounds. */
  print(): void {
    const [ours = "", ...others] = this.systems;
    const cells = this.#rows.map(({ figure, samples }) => {
      const of = (system: string) => samples.get(system) ?? [];
      const told = this.systems.map((system) => spreadText(spreadOf(of(system)), amountText));
      const ratios = others.map((theirs) => ratioSpreadOf(of(ours), of(theirs)));
      return [`  ${figure}`, ...told, ...ratios.map((ratio) => spreadText(ratio, ratioText))];
    });
    const titles = ["", ...this.systems, ...others.map((theirs) => `ratio to ${theirs}`)];
    const [head, ...lines] = table(titles, cells);
    print();
    for (const line of machineLines(thisMachine(), this.systems)) print(line);
    print(head);
    for (const [at, line] of lines.entries()) {
      const work = this.#rows[at]?.work ?? "";
      if (work !== this.#rows[at - 1]?.work) print(work);
      print(line);
    }
  }

  /** Writes the requested JSON and SVG files. */
  write(options: OutputOptions): void {
    const { json, svg } = options;
    if (json !== undefined) writeFileSync(json, this.#json(options));
    if (svg === undefined) return;
    const drawn = this.#rows.filter(({ figure }) => !figure.startsWith(CPU) || figure === CPU_ALL);
    writeFileSync(svg, barChart(this.title, this.systems, drawn));
  }

  /** Includes each round's values and the machine details. */
  #json(options: OutputOptions): string {
    const rows = this.#rows.map(({ work, figure, samples }) => ({
      work,
      figure,
      systems: Object.fromEntries(
        [...samples].map(([system, rounds]) => [system, { ...spreadOf(rounds), rounds }]),
      ),
    }));
    const told = {
      title: this.title,
      at: new Date().toISOString(),
      machine: thisMachine(),
      options,
      rows,
    };
    return `${JSON.stringify(told, undefined, 2)}\n`;
  }
}
