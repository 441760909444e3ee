// The table of queues, with their current counts and throughput, and what scheduled tasks wait for.
import type { QueueJson } from "../../../contract/resources/queue.js";
import type { SeriesJson } from "../../../contract/resources/statistics.js";
import type { WaitCountsJson } from "../../../contract/resources/task.js";
import type { Snapshot } from "../../state/history.js";
import { Empty, curl } from "../../components/empty.js";
import { Figure, formatNumber } from "../../components/figure.js";
import { formatSpan } from "../../components/age.js";
import { PauseState } from "../limit-facts.js";
import { type Column, numberColumn, Table } from "../../components/table.js";
import { useResponse } from "../../state/responses.js";
import { goTo, hrefOf } from "../../state/route.js";
import { canDo, hasRight } from "../../state/session.js";
import { MAX_PAGE_SIZE, pauseOrResume, useQueues } from "./queue.js";
import { latestValue, useRecentStatistics } from "./statistics.js";
import { rangeParams } from "./time-range.js";
import { ActionButton } from "../../components/action.js";

interface Row extends QueueJson {
  readonly recent: SeriesJson | undefined;
}

const WIDE = { isHiddenOnPhone: true };

const COLUMNS: readonly Column<Row>[] = [
  { title: "Queue", width: "minmax(8ch, 1fr)", cell: ({ name }) => name },
  {
    title: "State",
    width: "9ch",
    cell: ({ paused }) => <PauseState isPaused={paused} />,
  },
  numberColumn("Pending", ({ counts }) => counts?.pending ?? null),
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
  numberColumn("Scheduled", ({ counts }) => counts?.scheduled ?? null, WIDE),
  numberColumn("Dead", ({ counts }) => counts?.dead ?? null, WIDE),
  numberColumn("Oldest task", ({ recent }) => latestValue(recent?.oldestWaitingMs), {
    ...WIDE,
    format: formatSpan,
  }),
  numberColumn("Submitted/s", ({ recent }) => latestValue(recent?.submittedPerSecond), WIDE),
  numberColumn("Completed/s", ({ recent }) => latestValue(recent?.completedPerSecond), WIDE),
];

/** Counts the scheduled tasks of one queue or of all by wait reason. Each response is a scan. */
export function WaitCounts({ queue }: { readonly queue: string | null }) {
  const path = `tasks/waiting${queue === null ? "" : `?queue=${encodeURIComponent(queue)}`}`;
  const { data } = useResponse<WaitCountsJson>(path, { minIntervalMs: 10_000 });
  const counts = Object.entries(data?.waitingFor ?? {}).filter(
    ([, count]) => count > 0 || data?.nextCursor !== null,
  );
  return counts.length === 0 ? null : (
    <p class="heading note">
      <span class="aside">Scheduled tasks wait for</span>
      {counts.map(([waitingFor, count]) => (
        <a
          key={waitingFor}
          href={hrefOf("tasks", null, { status: "scheduled", queue, waitingFor })}
        >
          {waitingFor}: {formatNumber(count)}
          {data?.nextCursor === null ? "" : "+"}
        </a>
      ))}
    </p>
  );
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
        onOpen={({ name }) => goTo("queues", name, rangeParams())}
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
      <ActionButton class="quiet" run={pauseOrResume(queue)}>
        {queue.paused ? "Resume" : "Pause"}
        <span class="unseen"> {queue.name}</span>
      </ActionButton>
    ) : null,
};
