// The table of queues, with their current counts and throughput.
import type { QueueJson } from "../../../contract/resources/queue.js";
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { Snapshot } from "../../state/history.js";
import { Empty, curl } from "../../components/empty.js";
import { Figure, formatNumber } from "../../components/figure.js";
import { formatSpan } from "../../components/age.js";
import { StateMark } from "../../components/state-mark.js";
import { type Column, Table } from "../../components/table.js";
import { goTo } from "../../state/route.js";
import { canDo, hasRight } from "../../state/session.js";
import { MAX_PAGE_SIZE, pauseOrResume, useQueues } from "./queue.js";
import { latestValue, useRecentStatistics } from "./statistics.js";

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
  countColumn("Pending", ({ counts }) => counts?.pending ?? null),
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
  { ...countColumn("Scheduled", ({ counts }) => counts?.scheduled ?? null), isHiddenOnPhone: true },
  { ...countColumn("Dead", ({ counts }) => counts?.dead ?? null), isHiddenOnPhone: true },
  {
    title: "Oldest task",
    width: "11ch",
    align: "end",
    isHiddenOnPhone: true,
    cell: ({ recent }) => <Duration ms={latestValue(recent?.oldestWaitingMs)} />,
  },
  {
    ...countColumn("Submitted/s", ({ recent }) => latestValue(recent?.submittedPerSecond)),
    isHiddenOnPhone: true,
  },
  {
    ...countColumn("Completed/s", ({ recent }) => latestValue(recent?.completedPerSecond)),
    isHiddenOnPhone: true,
  },
];

function countColumn(title: string, valueOf: (row: Row) => number | null): Column<Row> {
  return {
    title,
    width: "11ch",
    align: "end",
    cell: (row) => <Figure value={valueOf(row)} />,
  };
}

function Duration({ ms }: { readonly ms: number | null }) {
  return <span class="figure">{ms === null ? "–" : formatSpan(ms)}</span>;
}

export function QueueTable({ snapshot }: { readonly snapshot: Snapshot }) {
  const { queues, hasMore, problem } = useQueues();
  const recent = useRecentStatistics();
  if (queues === undefined) return problem === null ? null : <Empty>{problem}</Empty>;
  const canAct = canDo(snapshot, "operate");
  return (
    <>
      <Table
        label="Queues"
        columns={canAct ? [...COLUMNS, PAUSE_COLUMN] : COLUMNS}
        rows={queues.map((queue) => ({ ...queue, recent: recent.queues[queue.name] }))}
        keyOf={({ name }) => name}
        onOpen={({ name }) => goTo("queues", name)}
        empty={
          <Empty command={curl("POST", "tasks", { type: "process", data: "hi", queue: "mail" })}>
            No queues yet. Submitting a task creates its queue.
          </Empty>
        }
      />
      {hasMore ? <p>These are the first {formatNumber(MAX_PAGE_SIZE)} queues by name.</p> : null}
    </>
  );
}

const PAUSE_COLUMN: Column<Row> = {
  title: "Action",
  isTitleHidden: true,
  width: "9ch",
  align: "end",
  isHiddenOnPhone: true,
  cell: (queue) =>
    hasRight("operate", queue.name) ? (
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
