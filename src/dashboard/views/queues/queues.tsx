// The queues view: the current state, last hour and settings of each queue or task type.
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { Snapshot } from "../../state/history.js";
import { formatSpan } from "../../components/age.js";
import { Empty } from "../../components/empty.js";
import { Figure } from "../../components/figure.js";
import { type Column, Table } from "../../components/table.js";
import { currentRoute, hrefOf, goTo } from "../../state/route.js";
import { Charts } from "./charts.js";
import { QueueControls } from "./queue-controls.js";
import { QueueTable } from "./queue-table.js";
import { useQueues } from "./queue.js";
import { type Scope, latestValue, useRecentStatistics, type Values } from "./statistics.js";
import "./queues.css";

const RANGE_MINUTES = [1, 5, 15, 60] as const;

export function Queues({ snapshot }: { readonly snapshot: Snapshot }) {
  const { id, params } = currentRoute();
  const isByType = params["by"] === "type";
  const minutes = RANGE_MINUTES.find((one) => `${one}m` === params["range"]) ?? 60;
  const scope: Scope =
    id === null ? { kind: "all" } : { kind: isByType ? "type" : "queue", name: id };
  return (
    <section class="view queues">
      <div class="heading">
        <h1>Queues</h1>
        <a href={hrefOf("queues")} aria-current={!isByType}>
          by queue
        </a>
        <a href={hrefOf("queues", null, { by: "type" })} aria-current={isByType}>
          by type
        </a>
      </div>
      {isByType ? <TypeTable /> : <QueueTable snapshot={snapshot} />}
      <section aria-labelledby="scope">
        <div class="heading">
          <h2 id="scope">{scope.kind === "all" ? "All tasks" : scope.name}</h2>
          {scope.kind === "all" ? null : (
            <a href={hrefOf("queues", null, isByType ? { by: "type" } : {})}>show all tasks</a>
          )}
          {scope.kind === "all" ? null : (
            <a href={hrefOf("tasks", null, { [scope.kind]: scope.name })}>list its tasks</a>
          )}
          <span class="range" role="group" aria-label="Time range">
            {RANGE_MINUTES.map((one) => (
              <a
                key={one}
                href={hrefOf("queues", id, { ...params, range: `${one}m` })}
                aria-current={one === minutes}
              >
                {one} min
              </a>
            ))}
          </span>
        </div>
        {scope.kind === "queue" ? <SelectedQueue name={scope.name} snapshot={snapshot} /> : null}
        <Charts
          key={JSON.stringify(scope)}
          rangeMs={minutes * 60_000}
          scope={scope}
          snapshot={snapshot}
        />
      </section>
    </section>
  );
}

function SelectedQueue({ name, snapshot }: { readonly name: string; readonly snapshot: Snapshot }) {
  const { queues } = useQueues();
  const queue = queues?.find((one) => one.name === name);
  if (queues === undefined) return null;
  if (queue === undefined) {
    return <Empty>There is no queue “{name}”. Submitting a task to it creates it.</Empty>;
  }
  return <QueueControls key={name} queue={queue} snapshot={snapshot} />;
}

// The table of task types submitted or run within the last hour, with their current statistics.

interface Row {
  readonly type: string;
  readonly series: SeriesJson;
}

const COLUMNS: readonly Column<Row>[] = [
  { title: "Type", width: "minmax(8ch, 1fr)", cell: ({ type }) => type },
  numberColumn("Running", ({ running }) => running),
  {
    ...numberColumn("Submitted/s", ({ submittedPerSecond }) => submittedPerSecond),
    isHiddenOnPhone: true,
  },
  numberColumn("Completed/s", ({ completedPerSecond }) => completedPerSecond),
  { ...numberColumn("Failed/s", ({ failedPerSecond }) => failedPerSecond), isHiddenOnPhone: true },
  { ...durationColumn("Wait p50", ({ waitingMs }) => waitingMs.p50), isHiddenOnPhone: true },
  { ...durationColumn("Run p50", ({ runningMs }) => runningMs.p50), isHiddenOnPhone: true },
  durationColumn("Run p99", ({ runningMs }) => runningMs.p99),
];

function numberColumn(title: string, valuesOf: (series: SeriesJson) => Values): Column<Row> {
  return {
    title,
    width: "12ch",
    align: "end",
    cell: ({ series }) => <Figure value={latestValue(valuesOf(series))} />,
  };
}

function durationColumn(title: string, valuesOf: (series: SeriesJson) => Values): Column<Row> {
  return {
    title,
    width: "11ch",
    align: "end",
    cell: ({ series }) => {
      const ms = latestValue(valuesOf(series));
      return <span class="figure">{ms === null ? "–" : formatSpan(ms)}</span>;
    },
  };
}

function TypeTable() {
  const { types } = useRecentStatistics();
  const rows = Object.entries(types).map(([type, series]) => ({ type, series }));
  return (
    <Table
      label="Types"
      columns={COLUMNS}
      rows={rows.sort((a, b) => a.type.localeCompare(b.type))}
      keyOf={({ type }) => type}
      onOpen={({ type }) => goTo("queues", type, { by: "type" })}
      empty={<Empty>No task was submitted or run within the last hour.</Empty>}
    />
  );
}
