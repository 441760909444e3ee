// Charts of the last hour, for all tasks, a queue or a type.
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { Snapshot } from "../../state/history.js";
import { Chart, type ChartProps, type Line } from "../../components/chart.js";
import { Empty } from "../../components/empty.js";
import { formatNumber } from "../../components/figure.js";
import { formatSpan } from "../../components/age.js";
import { type Scope, type ScopeHistory, useHistory, type Values } from "./statistics.js";

type Scale = Pick<ChartProps, "format" | "minScaleMax">;

const COUNT_SCALE: Scale = { format: formatNumber, minScaleMax: 1 };
/** In ms. */
const DURATION_SCALE: Scale = { format: formatSpan, minScaleMax: 10 };

interface ChartSpec {
  readonly title: string;
  readonly scale: Scale;
  readonly isRate?: true;
  readonly lines: (series: SeriesJson) => readonly Line[];
  /** Redis counts this only per queue. */
  readonly isQueueOnly?: true;
}

const CHARTS: readonly ChartSpec[] = [
  {
    title: "Tasks by state",
    scale: COUNT_SCALE,
    lines: ({ pending, running, scheduled, dead }) => [
      { name: "pending", tone: "waiting", values: pending },
      { name: "running", tone: "running", values: running },
      { name: "scheduled", tone: "waiting", dash: [2, 3], values: scheduled },
      { name: "dead", tone: "dead", values: dead },
    ],
    isQueueOnly: true,
  },
  {
    title: "Tasks per second",
    isRate: true,
    scale: COUNT_SCALE,
    lines: ({ submittedPerSecond, completedPerSecond, failedPerSecond }) => [
      { name: "submitted", tone: "ink", dash: [2, 3], values: submittedPerSecond },
      { name: "completed", tone: "done", values: completedPerSecond },
      { name: "attempts failed", tone: "failed", values: failedPerSecond },
    ],
  },
  {
    title: "Age of the oldest pending task",
    scale: DURATION_SCALE,
    lines: ({ oldestWaitingMs }) => [{ name: "oldest", tone: "waiting", values: oldestWaitingMs }],
    isQueueOnly: true,
  },
  {
    title: "Wait time",
    scale: DURATION_SCALE,
    lines: ({ waitingMs }) => quantileLines(waitingMs, "waiting"),
  },
  {
    title: "Run time",
    scale: DURATION_SCALE,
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
const MIN_STEPS = 2;

/** Skips leading steps without data, so that the first seconds of a mesh fill the charts. */
function firstShownStep({ series, steps, stepMs }: ScopeHistory, rangeMs: number): number {
  const firstKnownStep =
    series?.running.findIndex(
      (value, at) => value !== null || series.submittedPerSecond[at] !== null,
    ) ?? -1;
  const firstStep = Math.min(firstKnownStep < 0 ? steps : firstKnownStep, steps - MIN_STEPS);
  return Math.max(0, firstStep, steps - 1 - Math.ceil(rangeMs / stepMs));
}

/** Prefers the fine history if it covers the whole time axis. */
function finestHistory(
  coarse: ScopeHistory,
  fine: ScopeHistory | undefined,
  rangeMs: number,
): ScopeHistory {
  const startMs = coarse.fromMs + firstShownStep(coarse, rangeMs) * coarse.stepMs;
  return fine?.series && fine.fromMs <= startMs ? fine : coarse;
}

export interface ChartsProps {
  readonly scope: Scope;
  readonly snapshot: Snapshot;
  /** The longest span to show. */
  readonly rangeMs: number;
}

export function Charts({ scope, snapshot, rangeMs }: ChartsProps) {
  const { history: coarse, problem } = useHistory(scope, snapshot, "10s");
  const { history: fine } = useHistory(scope, snapshot, "1s");
  if (coarse === undefined) return problem === null ? null : <Empty>{problem}</Empty>;
  const history = finestHistory(coarse, fine, rangeMs);
  const { series, fromMs, toMs, stepMs, steps } = history;
  if (series === null) {
    return <Empty>Nothing was submitted or run here within the last hour.</Empty>;
  }
  const first = firstShownStep(history, rangeMs);
  // A step's values describe its end.
  const timesMs = Array.from({ length: steps }, (_, step) =>
    step === steps - 1 ? toMs : fromMs + (step + 1) * stepMs,
  ).slice(first);
  // A step that has only just begun would understate a rate.
  const rateSteps =
    stepMs > 1_000 && toMs - fromMs - (steps - 1) * stepMs >= 1_000 ? steps : steps - 1;
  const visibleValues = (values: Values, isRate = false): Values =>
    values.map((value, step) => (isRate && step >= rateSteps ? null : value)).slice(first, steps);
  return (
    <div class="charts">
      {CHARTS.filter((one) => scope.kind !== "type" || one.isQueueOnly !== true).map(
        ({ title, scale, lines, isRate }) => (
          <Chart
            key={title}
            title={title}
            {...scale}
            timesMs={timesMs}
            lines={lines(series).map((line) => ({
              ...line,
              values: visibleValues(line.values, isRate),
            }))}
          />
        ),
      )}
    </div>
  );
}
