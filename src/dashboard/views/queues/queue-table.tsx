// The table of queues, with their current counts and throughput.
import type { QueueJson } from "../../../contract/resources/queue.js";
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { Moment } from "../../state/history.js";
import { Empty, curl } from "../../pieces/empty.js";
import { Figure, formatNumber } from "../../pieces/figure.js";
import { formatSpan } from "../../pieces/age.js";
import { StateMark } from "../../pieces/state-mark.js";
import { type Column, Table } from "../../pieces/table.js";
import { goTo } from "../../state/route.js";
import { canDo, mayDo } from "../../state/session.js";
import { MOST, pauseOrResume, useQueues } from "./queue.js";
import { newest, useRecent } from "./statistics.js";

interface Row extends QueueJson {
  readonly recent: SeriesJson | undefined;
}

const COLUMNS: readonly Column<Row>[] = [
  { title: "Queue", width: "minmax(8ch, 1fr)", cell: ({ name }) => name },
  {
    title: "State",
    width: "9ch",
    cell: ({ paused }) => (paused ? <StateMark state="waiting">paused</StateMark> : "open"),
  },
  count("Pending", ({ counts }) => counts?.pending ?? null),
  {
    title: "Running",
    width: "11ch",
    align: "end",
    cell: ({ counts, concurrency }) => (
      <>
        <Figure value={counts?.running ?? null} />
        {concurrency === null ? null : (
          <>
            {" "}
            / <Figure value={concurrency} />
          </>
        )}
      </>
    ),
  },
  { ...count("Scheduled", ({ counts }) => counts?.scheduled ?? null), isExtra: true },
  { ...count("Dead", ({ counts }) => counts?.dead ?? null), isExtra: true },
  {
    title: "Oldest task",
    width: "11ch",
    align: "end",
    isExtra: true,
    cell: ({ recent }) => <Span ms={newest(recent?.oldestWaitingMs)} />,
  },
  { ...count("Submitted/s", ({ recent }) => newest(recent?.submittedPerSecond)), isExtra: true },
  { ...count("Completed/s", ({ recent }) => newest(recent?.completedPerSecond)), isExtra: true },
];

function count(title: string, valueOf: (row: Row) => number | null): Column<Row> {
  return {
    title,
    width: "11ch",
    align: "end",
    cell: (row) => <Figure value={valueOf(row)} />,
  };
}

function Span({ ms }: { readonly ms: number | null }) {
  return <span class="figure">{ms === null ? "–" : formatSpan(ms)}</span>;
}

export function QueueTable({ moment }: { readonly moment: Moment }) {
  const { queues, hasMore, problem } = useQueues();
  const recent = useRecent();
  if (queues === undefined) return problem === null ? null : <Empty>{problem}</Empty>;
  const canAct = canDo(moment, "operate");
  return (
    <>
      <Table
        label="Queues"
        columns={canAct ? [...COLUMNS, PAUSE] : COLUMNS}
        rows={queues.map((queue) => ({ ...queue, recent: recent.queues[queue.name] }))}
        keyOf={({ name }) => name}
        onOpen={({ name }) => goTo("queues", name)}
        empty={
          <Empty command={curl("POST", "tasks", { type: "process", data: "hi", queue: "mail" })}>
            No queues yet. Submitting a task creates its queue.
          </Empty>
        }
      />
      {hasMore ? <p>These are the first {formatNumber(MOST)} queues by name.</p> : null}
    </>
  );
}

const PAUSE: Column<Row> = {
  title: "Action",
  isTitleUnseen: true,
  width: "9ch",
  align: "end",
  isExtra: true,
  cell: (queue) =>
    mayDo("operate", queue.name) ? (
      <button
        type="button"
        class="quiet"
        onClick={(event) => {
          event.stopPropagation();
          void pauseOrResume(queue);
        }}
      >
        {queue.paused ? "Resume" : "Pause"}
        <span class="unseen"> {queue.name}</span>
      </button>
    ) : null,
};
