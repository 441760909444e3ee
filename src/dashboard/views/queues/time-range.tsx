// The time range of the charts: its URL parameters, its controls, and the totals of a selected range.
import { parseTime } from "../../../contract/input/date-time.js";
import { parseDurationMs } from "../../../contract/input/duration.js";
import type { SeriesJson, StatisticsJson } from "../../../contract/resources/statistics.js";
import { formatDateTime, formatSpan, localTimeToIso } from "../../components/age.js";
import { Empty } from "../../components/empty.js";
import { useScrollIntoView, useSyncedInput } from "../../components/hooks.js";
import { type Column, numberColumn, Table } from "../../components/table.js";
import { useResponse } from "../../state/responses.js";
import { currentRoute, goTo, hrefOf } from "../../state/route.js";
import { seesAllQueues } from "../../state/session.js";
import { fieldText } from "../form-fields.js";
import { HISTORY_OPTIONS, latestValue, type Scope, type TimeRange } from "./statistics.js";

const PRESETS = ["5m", "15m", "1h", "6h", "24h", "7d", "30d"];

const TIME_RULE = "must be a duration such as 8h, or a valid local time such as 2030-01-31 09:30";

const isoOf = (atMs: number): string => new Date(atMs).toISOString();

/** The range in the URL, for links that keep it. `range` is an alias of `from`. */
export function rangeParams(): Readonly<Record<"from" | "to", string | null>> {
  const { range = null, from = range, to = null } = currentRoute().params;
  return { from, to };
}

/** Returns the range in the URL, or why it is invalid. */
export function currentRange(defaultFrom: string, nowMs: number): TimeRange | string {
  const { from, to } = rangeParams();
  const query = { from: from ?? defaultFrom, ...(to === null ? {} : { to }) };
  const [start, end] = [parseTime(query.from, "past", nowMs), parseTime(to ?? "0s", "past", nowMs)];
  if (start.kind === "refused") return `“From” ${TIME_RULE}.`;
  if (end.kind === "refused") return `“To” ${TIME_RULE}.`;
  if (start.atMs >= Math.min(end.atMs, nowMs))
    return "“From” must be in the past, and before “To”.";
  return { query, fromMs: start.atMs, toMs: to === null ? Infinity : end.atMs };
}

function rangeHref(from: string | null, to: string | null): string {
  const { view, id, params } = currentRoute();
  return hrefOf(view, id, { ...params, range: null, from, to });
}

/** Adds a history entry, so that Back zooms out. */
export function selectRange(fromMs: number, toMs: number): void {
  location.hash = rangeHref(isoOf(fromMs), isoOf(toMs));
}

// The fields show local time. The URL holds UTC, so that a link means the same in every time zone.

function fieldOf(param: string): string {
  const parsed = parseTime(param, "past", 0);
  const isDate = parsed.kind === "time" && parseDurationMs(param) === undefined;
  return isDate ? formatDateTime(parsed.atMs) : param;
}

function paramOf(text: string): string | null {
  return text === "" || text === "now" ? null : localTimeToIso(text);
}

export function RangePicker({ defaultFrom }: { readonly defaultFrom: string }) {
  const { from, to } = rangeParams();
  const fromField = useSyncedInput(fieldOf(from ?? defaultFrom));
  const toField = useSyncedInput(fieldOf(to ?? ""));
  const apply = (event: SubmitEvent): void => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    location.hash = rangeHref(paramOf(fieldText(fields, "from")), paramOf(fieldText(fields, "to")));
  };
  return (
    <form class="heading range" aria-label="Time range" onSubmit={apply}>
      <span class="spring">
        {PRESETS.map((preset) => (
          <a
            key={preset}
            href={rangeHref(preset, null)}
            aria-current={to === null && preset === (from ?? defaultFrom)}
          >
            {preset}
          </a>
        ))}
      </span>
      <label>
        From <input name="from" ref={fromField} placeholder="8h" autocomplete="off" />
      </label>
      <label>
        To <input name="to" ref={toField} placeholder="now" autocomplete="off" />
      </label>
      <button type="submit">Show</button>
    </form>
  );
}

interface RangeProps {
  readonly scope: Scope;
  readonly range: TimeRange;
}

/** Links to the tasks of the range. A range with an end also gets its totals, which outlive the tasks. */
export function RangeDetails({ scope, range }: RangeProps) {
  const [from, to] = [isoOf(range.fromMs), range.toMs === Infinity ? null : isoOf(range.toMs)];
  const filter = scope.kind === "all" ? {} : { [scope.kind]: scope.name };
  const finished = { ...filter, finishedFrom: from, finishedTo: to };
  return (
    <>
      <p class="aside note">
        Click or drag on a chart to zoom in. List the tasks that{" "}
        <a href={hrefOf("tasks", null, finished)}>finished</a>,{" "}
        <a href={hrefOf("tasks", null, { ...finished, status: "dead" })}>died</a> or{" "}
        <a href={hrefOf("tasks", null, { ...filter, from, to })}>were submitted</a> in this range.
      </p>
      {to === null ? null : <Totals range={range} />}
    </>
  );
}

type Row = readonly [name: string, series: SeriesJson];

const TOTAL_COLUMNS: readonly Column<Row>[] = [
  numberColumn("Submitted", ([, series]) => latestValue(series.submitted)),
  numberColumn("Completed", ([, series]) => latestValue(series.completed)),
  numberColumn("Failed", ([, series]) => latestValue(series.failed)),
  numberColumn("Died", ([, series]) => latestValue(series.died), { isHiddenOnPhone: true }),
  numberColumn("Run p95", ([, series]) => latestValue(series.runningMs.p95), {
    format: formatSpan,
    isHiddenOnPhone: true,
  }),
];

function activityOf([, { submitted, completed, failed, died }]: Row): number {
  return [...submitted, ...completed, ...failed, ...died].reduce<number>(
    (sum, count) => sum + (count ?? 0),
    0,
  );
}

function Totals({ range: { query } }: Pick<RangeProps, "range">) {
  const path = `statistics?breakdown=true&${new URLSearchParams(query).toString()}`;
  const { data, problem } = useResponse<StatisticsJson>(path, HISTORY_OPTIONS);
  const sectionRef = useScrollIntoView(data === undefined ? "" : path);
  if (data === undefined) return problem === null ? null : <Empty>{problem}</Empty>;
  // Types are counted across queues, so a scoped token gets none.
  const kinds = seesAllQueues() ? (["type", "queue"] as const) : (["queue"] as const);
  const toMs = data.fromMs + (data.currentMs ?? data.stepMs);
  return (
    <section class="note" aria-labelledby="totals" ref={sectionRef}>
      <div class="heading">
        <h3 id="totals">Totals of {seesAllQueues() ? "all" : "your queues'"} tasks</h3>
        <span class="aside">
          {formatDateTime(data.fromMs)} to {formatDateTime(toMs)}, including tasks that have expired
        </span>
      </div>
      <div class="totals">
        {kinds.map((kind) => (
          <Table<Row>
            key={kind}
            label={`Totals by ${kind}`}
            columns={[
              {
                title: kind === "type" ? "Type" : "Queue",
                width: "minmax(8ch, 1fr)",
                cell: ([name]) => name,
              },
              ...TOTAL_COLUMNS,
            ]}
            rows={Object.entries(data[`${kind}s`])
              .filter((row) => activityOf(row) > 0)
              .sort((a, b) => activityOf(b) - activityOf(a))}
            keyOf={([name]) => name}
            onOpen={([name]) => goTo("queues", name, { by: kind, ...query })}
            empty={<Empty>No {kind} was active.</Empty>}
          />
        ))}
      </div>
    </section>
  );
}
