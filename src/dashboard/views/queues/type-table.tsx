// The types of task that were submitted or run within the last hour, and how each does now.
import { Empty } from "../../pieces/empty.js";
import { Figure } from "../../pieces/figure.js";
import { formatSpan } from "../../pieces/age.js";
import { type Column, Table } from "../../pieces/table.js";
import { goTo } from "../../state/route.js";
import { newest, type Series, useRecent, type Values } from "./statistics.js";

interface Row {
  readonly type: string;
  readonly series: Series;
}

const COLUMNS: readonly Column<Row>[] = [
  { title: "Type", width: "minmax(8ch, 1fr)", cell: ({ type }) => type },
  number("Running", ({ running }) => running),
  { ...number("Submitted/s", ({ submittedPerSecond }) => submittedPerSecond), isExtra: true },
  number("Completed/s", ({ completedPerSecond }) => completedPerSecond),
  { ...number("Failed/s", ({ failedPerSecond }) => failedPerSecond), isExtra: true },
  { ...span("Wait p50", ({ waitingMs }) => waitingMs.p50), isExtra: true },
  { ...span("Run p50", ({ runningMs }) => runningMs.p50), isExtra: true },
  span("Run p99", ({ runningMs }) => runningMs.p99),
];

function number(title: string, valuesOf: (series: Series) => Values): Column<Row> {
  return {
    title,
    width: "12ch",
    align: "end",
    cell: ({ series }) => <Figure value={newest(valuesOf(series))} />,
  };
}

function span(title: string, valuesOf: (series: Series) => Values): Column<Row> {
  return {
    title,
    width: "11ch",
    align: "end",
    cell: ({ series }) => {
      const ms = newest(valuesOf(series));
      return <span class="figure">{ms === null ? "–" : formatSpan(ms)}</span>;
    },
  };
}

export function TypeTable() {
  const { types } = useRecent();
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
