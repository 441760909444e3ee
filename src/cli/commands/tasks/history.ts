// `taskmesh history`: prints the statistics of a time range, and the commands that list the tasks of its peaks.
import { type Command, Option } from "commander";
import { formatExactDuration } from "../../../contract/input/duration.js";
import type { SeriesJson, StatisticsJson } from "../../../contract/resources/statistics.js";
import { queryStringOf } from "../../../tooling/gateway-client.js";
import { callGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { paint, printOutput } from "../../terminal/output.js";
import { sparkline } from "../../terminal/progress.js";
import { table } from "../../terminal/table.js";
import { formatDuration, shellWord } from "../../../tooling/format.js";

const ROWS = 24;
const COLUMNS = ["SUBMITTED", "COMPLETED", "FAILED", "DIED", "BACKLOG", "WAIT", "RUN"];
const LEGEND = "BACKLOG is the peak of pending tasks. WAIT and RUN are 95th percentiles.";

interface HistoryOptions extends ClientOptions {
  readonly from: string;
  readonly to?: string;
  readonly queue?: string;
  readonly type?: string;
  readonly by?: "queue" | "type";
}

export function historyCommand(): Command {
  return clientCommand("history", "show counts, failures, backlog and times of the last 30 days")
    .time("--from <date>", "start of the range, such as 8h", "past", "24h")
    .time("--to <date>", "end of the range (default: now)", "past")
    .option("--queue <name>", "show one queue")
    .addOption(new Option("--type <type>", "show one task type").conflicts("queue"))
    .addOption(
      new Option("--by <kind>", "show totals, most failures first")
        .choices(["queue", "type"])
        .conflicts(["queue", "type"]),
    )
    .action(async (options: HistoryOptions) => {
      const { from, to, queue, type, by } = options;
      const detail = by === undefined ? { points: ROWS } : { breakdown: "true" };
      const path = `/statistics${queryStringOf({ from, to, queue, type, ...detail })}`;
      const history = await callGateway<StatisticsJson>(gatewayOf(options), path);
      printOutput(options, history, () => historyLines(history, options));
    });
}

export function historyLines(
  history: StatisticsJson,
  { queue, type, by }: Pick<HistoryOptions, "queue" | "type" | "by">,
): string[] {
  const { fromMs, stepMs, all, queues, types } = history;
  const series = (queue ?? type) === undefined ? all : Object.values({ ...queues, ...types })[0];
  const first = series?.submitted.findIndex((count) => count !== null) ?? -1;
  if (series === undefined || first < 0) return ["no history in this range"];
  const timeOf = (step: number): string =>
    new Date(fromMs + step * stepMs).toISOString().replace(/(:00)?\.000Z/, "Z");
  if (by !== undefined) {
    const rows = Object.entries(by === "queue" ? queues : types)
      .sort(
        ([, a], [, b]) =>
          peakOf(b.failed) - peakOf(a.failed) || peakOf(b.submitted) - peakOf(a.submitted),
      )
      .map(([name, totals]) => [name, ...cellsOf(totals, 0)]);
    const header = [{ title: by.toUpperCase(), minWidth: 12 }, ...COLUMNS];
    return [`${timeOf(0)} to ${timeOf(1)}`, ...table(header, rows), paint("dim", LEGEND)];
  }
  const rows = series.submitted.map((_, step) => [timeOf(step), ...cellsOf(series, step)]);
  const filter =
    (queue === undefined ? "" : ` --queue ${queue}`) +
    (type === undefined ? "" : ` --type ${shellWord(type)}`);
  const peakLines = (
    name: "submitted" | "failed" | "died",
    command: string,
    prefix = "",
  ): string[] => {
    const peak = peakOf(series[name]);
    if (peak === 0) return [];
    const step = series[name].indexOf(peak);
    return [
      "",
      `${name.padEnd(9)}  ${sparkline(series[name].slice(first))}  peak of ${peak.toLocaleString("en")}:`,
      `  taskmesh ${command} --${prefix}from ${timeOf(step)} --${prefix}to ${timeOf(step + 1)}`,
    ];
  };
  return [
    ...table([`${formatExactDuration(stepMs)} FROM`, ...COLUMNS], rows.slice(first)),
    paint("dim", LEGEND),
    ...peakLines("submitted", `tasks${filter}`),
    ...peakLines("failed", "history --by type"),
    ...peakLines("died", `tasks${filter} --status dead`, "finished-"),
  ];
}

function cellsOf(series: SeriesJson, step: number): string[] {
  const { submitted, completed, failed, died, pending, waitingMs, runningMs } = series;
  return [
    ...[submitted, completed, failed, died, pending].map(
      (counts) => counts[step]?.toLocaleString("en") ?? "-",
    ),
    ...[waitingMs, runningMs].map(({ p95 }) => formatTime(p95[step] ?? null)),
  ];
}

function formatTime(ms: number | null): string {
  if (ms === null) return "-";
  if (ms < 1_000) return `${ms}ms`;
  return ms < 120_000 ? `${(ms / 1_000).toFixed(1)}s` : formatDuration(ms);
}

function peakOf(counts: readonly (number | null)[]): number {
  return Math.max(0, ...counts.map((count) => count ?? 0));
}
