// Charts of any range in the last 30 days, for all tasks, a queue or a type.
import { useRef } from "preact/hooks";
import { formatExactDuration } from "../../../contract/input/duration.js";
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { Snapshot } from "../../state/history.js";
import { Chart, type ChartProps, type Line } from "../../components/chart.js";
import { Empty } from "../../components/empty.js";
import { formatNumber } from "../../components/figure.js";
import { formatSpan } from "../../components/age.js";
import { type Scope, type ScopeHistory, type TimeRange, useHistory } from "./statistics.js";
import { currentRange, RangeDetails, RangePicker, selectRange } from "./time-range.js";

type Scale = Pick<ChartProps, "format" | "minScaleMax">;

const COUNT_SCALE: Scale = { format: formatNumber, minScaleMax: 1 };
/** In ms. */
const DURATION_SCALE: Scale = { format: formatSpan, minScaleMax: 10 };

/** Longer steps show counts, because their rates per second would often round to zero. */
const MAX_RATE_STEP_MS = 10_000;

interface ChartSpec {
  readonly title: string;
  readonly scale: Scale;
  readonly lines: readonly Line[];
  /** Redis counts this only per queue. */
  readonly isQueueOnly?: true;
}

function chartsOf({ series, stepMs, first, edgesMs }: ScopeHistory): readonly ChartSpec[] {
  const isRate = stepMs <= MAX_RATE_STEP_MS;
  // A step that has only just begun would understate a rate.
  const hasRate = (step: number): boolean =>
    (edgesMs[step + 1] ?? 0) - (edgesMs[step] ?? 0) >= 1_000;
  const throughput = (name: "submitted" | "completed" | "failed"): Line["values"] =>
    isRate
      ? series[`${name}PerSecond`].map((rate, at) => (hasRate(at - first) ? rate : null))
      : series[name];
  return [
    {
      title: `Tasks per ${isRate ? "second" : formatExactDuration(stepMs)}`,
      scale: COUNT_SCALE,
      lines: [
        { name: "submitted", tone: "ink", dash: [2, 3], values: throughput("submitted") },
        { name: "completed", tone: "done", values: throughput("completed") },
        { name: "attempts failed", tone: "failed", values: throughput("failed") },
      ],
    },
    {
      title: isRate ? "Tasks by state" : "Tasks by state, at their peak",
      scale: COUNT_SCALE,
      lines: [
        { name: "pending", tone: "waiting", values: series.pending },
        { name: "running", tone: "running", values: series.running },
        { name: "scheduled", tone: "waiting", dash: [2, 3], values: series.scheduled },
        { name: "dead", tone: "dead", values: series.dead },
      ],
      isQueueOnly: true,
    },
    {
      title: "Age of the oldest pending task",
      scale: DURATION_SCALE,
      lines: [{ name: "oldest", tone: "waiting", values: series.oldestWaitingMs }],
      isQueueOnly: true,
    },
    {
      title: "Wait time",
      scale: DURATION_SCALE,
      lines: quantileLines(series.waitingMs, "waiting"),
    },
    { title: "Run time", scale: DURATION_SCALE, lines: quantileLines(series.runningMs, "running") },
  ];
}

function quantileLines({ p50, p95, p99 }: SeriesJson["waitingMs"], tone: string): readonly Line[] {
  return [
    { name: "p50", tone, values: p50 },
    { name: "p95", tone, dash: [6, 3], values: p95 },
    { name: "p99", tone, dash: [2, 3], values: p99 },
  ];
}

export interface ChartsProps {
  readonly scope: Scope;
  readonly snapshot: Snapshot;
  /** The span to show if the URL has no range: "1h". */
  readonly defaultFrom: string;
  readonly maxCharts?: number;
}

export function Charts(props: ChartsProps) {
  const range = currentRange(props.defaultFrom, Math.floor(props.snapshot.nowMs));
  return (
    <>
      <RangePicker defaultFrom={props.defaultFrom} />
      {typeof range === "string" ? (
        <p class="error-text" role="alert">
          {range}
        </p>
      ) : (
        <RangeCharts {...props} range={range} />
      )}
    </>
  );
}

function RangeCharts({
  scope,
  snapshot,
  range,
  maxCharts,
}: ChartsProps & { readonly range: TimeRange }) {
  const { history: loaded, problem } = useHistory(scope, range, snapshot);
  // The charts stay while another range loads, so that they keep the keyboard focus.
  const latest = useRef(loaded);
  if (loaded !== undefined) latest.current = loaded;
  const history = latest.current;
  if (history === undefined) return null;
  if (history === null)
    return (
      <Empty>{problem ?? "Nothing was recorded in this range. The history covers 30 days."}</Empty>
    );
  const { first, edgesMs } = history;
  // A step's values describe its end.
  const [fromMs = 0, ...timesMs] = edgesMs;
  return (
    <>
      {problem === null ? null : (
        <p class="error-text">Only the last hour is available: {problem}</p>
      )}
      <div class="charts" aria-busy={loaded === undefined}>
        {chartsOf(history)
          .filter((one) => scope.kind !== "type" || one.isQueueOnly !== true)
          .slice(0, maxCharts)
          .map(({ title, scale, lines }, at) => (
            <Chart
              key={at}
              title={title}
              {...scale}
              fromMs={fromMs}
              timesMs={timesMs}
              lines={lines.map((line) => ({
                ...line,
                values: timesMs.map((_, step) => line.values[first + step] ?? null),
              }))}
              onSelect={(start, end) => selectRange(edgesMs[start] ?? 0, timesMs[end] ?? 0)}
            />
          ))}
      </div>
      <RangeDetails scope={scope} range={range} />
    </>
  );
}
