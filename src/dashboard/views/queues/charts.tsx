// The last hour of all tasks, of a queue or of a type, as charts.
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { Moment } from "../../state/history.js";
import { Chart, type ChartProps, type Line } from "../../pieces/chart.js";
import { Empty } from "../../pieces/empty.js";
import { formatNumber } from "../../pieces/figure.js";
import { formatSpan } from "../../pieces/age.js";
import { type Scope, useHistory, type Values } from "./statistics.js";

type Scale = Pick<ChartProps, "format" | "leastTop">;

const NUMBERS: Scale = { format: formatNumber, leastTop: 1 };
/** In ms. */
const SPANS: Scale = { format: formatSpan, leastTop: 10 };

interface ChartOf {
  readonly title: string;
  readonly scale: Scale;
  readonly lines: (series: SeriesJson) => readonly Line[];
  /** Redis counts it by queue alone. */
  readonly isUnknownOfTypes?: true;
}

const CHARTS: readonly ChartOf[] = [
  {
    title: "Tasks by state",
    scale: NUMBERS,
    lines: ({ pending, running, scheduled, dead }) => [
      { name: "waiting", tone: "waiting", values: pending },
      { name: "running", tone: "running", values: running },
      { name: "scheduled", tone: "waiting", dash: [2, 3], values: scheduled },
      { name: "dead", tone: "dead", values: dead },
    ],
    isUnknownOfTypes: true,
  },
  {
    title: "Tasks per second",
    scale: NUMBERS,
    lines: ({ submittedPerSecond, completedPerSecond, failedPerSecond }) => [
      { name: "submitted", tone: "ink", dash: [2, 3], values: submittedPerSecond },
      { name: "completed", tone: "done", values: completedPerSecond },
      { name: "attempts failed", tone: "failed", values: failedPerSecond },
    ],
  },
  {
    title: "Age of the oldest waiting task",
    scale: SPANS,
    lines: ({ oldestWaitingMs }) => [{ name: "oldest", tone: "waiting", values: oldestWaitingMs }],
    isUnknownOfTypes: true,
  },
  {
    title: "Wait time",
    scale: SPANS,
    lines: ({ waitingMs }) => quantileLines(waitingMs, "waiting"),
  },
  {
    title: "Run time",
    scale: SPANS,
    lines: ({ runningMs }) => quantileLines(runningMs, "running"),
  },
];

function quantileLines({ p50, p95, p99 }: SeriesJson["waitingMs"], tone: string): readonly Line[] {
  return [
    { name: "p50", tone, values: p50 },
    { name: "p95", tone, dash: [6, 3], values: p95 },
    { name: "p99", tone, dash: [2, 3], values: p99 },
  ];
}

/** The time axis needs two steps. */
const LEAST_STEPS = 2;

/** Skips the time before anything was known, so that the first seconds of a mesh fill the charts. */
function firstShown({ running, submittedPerSecond }: SeriesJson, steps: number): number {
  const known = running.findIndex((value, at) => value !== null || submittedPerSecond[at] !== null);
  return Math.max(0, Math.min(known < 0 ? steps : known, steps - LEAST_STEPS));
}

export interface ChartsProps {
  readonly scope: Scope;
  readonly moment: Moment;
  /** The longest span to show. */
  readonly rangeMs: number;
}

export function Charts({ scope, moment, rangeMs }: ChartsProps) {
  const { history, problem } = useHistory(scope, moment);
  if (history === undefined) return problem === null ? null : <Empty>{problem}</Empty>;
  const { series, fromMs, stepMs, steps } = history;
  if (series === null) {
    return <Empty>Nothing was submitted or run here within the last hour.</Empty>;
  }
  const first = Math.max(firstShown(series, steps), steps - 1 - Math.ceil(rangeMs / stepMs));
  const shown = (values: Values): Values => values.slice(first, steps);
  return (
    <div class="charts">
      {CHARTS.filter((one) => scope.kind !== "type" || one.isUnknownOfTypes !== true).map(
        ({ title, scale, lines }) => (
          <Chart
            key={title}
            title={title}
            {...scale}
            fromMs={fromMs + first * stepMs}
            stepMs={stepMs}
            lines={lines(series).map((line) => ({ ...line, values: shown(line.values) }))}
          />
        ),
      )}
    </div>
  );
}
