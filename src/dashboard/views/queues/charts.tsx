// Charts of any range in the last 30 days, for all tasks, a queue or a type.
import { useRef } from "preact/hooks";
import { formatExactDuration } from "../../../contract/input/duration.js";
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { Snapshot } from "../../state/history.js";
import { Chart, type ChartProps, type Line } from "../../components/chart.js";
import { Empty } from "../../components/empty.js";
import { formatNumber } from "../../components/figure.js";
import { formatSpan } from "../../components/age.js";
import { bucketsOf } from "./buckets.js";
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

const THROUGHPUT_LINES = [
  { key: "submitted", name: "submitted", tone: "ink", dash: [2, 3] },
  { key: "completed", name: "completed", tone: "done" },
  { key: "failed", name: "attempts failed", tone: "failed" },
] as const;

/** The values of the steps within the range. */
function shownValues(values: Line["values"], { first, edgesMs }: ScopeHistory): Line["values"] {
  return edgesMs.slice(1).map((_, step) => values[first + step] ?? null);
}

function ThroughputChart({ history }: { readonly history: ScopeHistory }) {
  const { series, stepMs, edgesMs } = history;
  const edgeMs = (at = 0): number => edgesMs[at] ?? 0;
  const counts = THROUGHPUT_LINES.map(({ key }) => shownValues(series[key], history));
  const { size, ends, lines } = bucketsOf(counts, edgeMs(0), stepMs);
  const isRate = size === 1 && stepMs <= MAX_RATE_STEP_MS;
  // A step that has only just begun would understate a rate.
  const ratesOf = (rates: Line["values"]): Line["values"] =>
    shownValues(rates, history).map((rate, at) =>
      edgeMs(at + 1) - edgeMs(at) >= 1_000 ? rate : null,
    );
  return (
    <Chart
      title={`Tasks per ${isRate ? "second" : formatExactDuration(size * stepMs)}`}
      {...COUNT_SCALE}
      fromMs={edgeMs(0)}
      timesMs={ends.map((end) => edgeMs(end))}
      lines={THROUGHPUT_LINES.map((line, at) => ({
        ...line,
        values: isRate ? ratesOf(series[`${line.key}PerSecond`]) : (lines[at] ?? []),
      }))}
      onSelect={(start, end) =>
        selectRange(edgeMs((ends[start] ?? size) - size), edgeMs(ends[end]))
      }
    />
  );
}

/** The charts after the throughput chart. */
function chartsOf({ series, stepMs }: ScopeHistory): readonly ChartSpec[] {
  const isRate = stepMs <= MAX_RATE_STEP_MS;
  return [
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
  maxCharts = Infinity,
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
  const { edgesMs } = history;
  // A step's values describe its end.
  const [fromMs = 0, ...timesMs] = edgesMs;
  return (
    <>
      {problem === null ? null : (
        <p class="error-text">Only the last hour is available: {problem}</p>
      )}
      <div class="charts" aria-busy={loaded === undefined}>
        <ThroughputChart history={history} />
        {chartsOf(history)
          .filter((one) => scope.kind !== "type" || one.isQueueOnly !== true)
          .slice(0, maxCharts - 1)
          .map(({ title, scale, lines }, at) => (
            <Chart
              key={at}
              title={title}
              {...scale}
              fromMs={fromMs}
              timesMs={timesMs}
              lines={lines.map((line) => ({
                ...line,
                values: shownValues(line.values, history),
              }))}
              onSelect={(start, end) => selectRange(edgesMs[start] ?? 0, timesMs[end] ?? 0)}
            />
          ))}
      </div>
      <RangeDetails scope={scope} range={range} />
    </>
  );
}
