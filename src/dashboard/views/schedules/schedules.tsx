// The schedules view: the list, the selected schedule, and the form for a new one.
import type { SchedulePage } from "../../../contract/resources/responses.js";
import type { ScheduleJson } from "../../../contract/resources/schedule.js";
import { formatExactDuration } from "../../../contract/input/duration.js";
import type { Snapshot } from "../../state/history.js";
import { Age, formatDuration } from "../../components/age.js";
import { curl, Empty } from "../../components/empty.js";
import { Figure, formatNumber } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { type Column, Table } from "../../components/table.js";
import { useResponse } from "../../state/responses.js";
import { currentRoute, goTo, hrefOf } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { ScheduleDetails } from "./schedule-details.js";
import { ScheduleForm } from "./schedule-form.js";
import "./schedules.css";

/** The gateway's maximum page size. */
const MAX_PAGE_SIZE = 1_000;

export function Schedules({ snapshot }: { readonly snapshot: Snapshot }) {
  const { data, problem } = useResponse<SchedulePage>(`schedules?limit=${MAX_PAGE_SIZE}`);
  const { id, params } = currentRoute();
  const canAct = canDo(snapshot, "operate");
  const isNew = canAct && params["new"] === "yes";
  const selected = data?.schedules.find(({ name }) => name === id);
  return (
    <section class="view schedules">
      <div class="heading">
        <h1>Schedules</h1>
        {canAct && !isNew ? (
          <a href={hrefOf("schedules", null, { new: "yes" })}>New schedule</a>
        ) : null}
      </div>
      {data === undefined && problem !== null ? <Empty>{problem}</Empty> : null}
      {data === undefined ? null : (
        <Table
          label="Schedules"
          columns={columnsAt(snapshot.nowMs)}
          rows={data.schedules}
          keyOf={({ name }) => name}
          onOpen={({ name }) => goTo("schedules", name)}
          empty={
            <Empty command={curl("PUT", "schedules/nightly", EXAMPLE)}>
              No schedules yet. A schedule submits a task by a cron expression or at an interval.
            </Empty>
          }
        />
      )}
      {(data?.nextCursor ?? null) === null ? null : (
        <p>These are the first {formatNumber(MAX_PAGE_SIZE)} schedules by name.</p>
      )}
      {isNew ? <ScheduleForm nowMs={snapshot.nowMs} onClose={goToSchedule} /> : null}
      {selected === undefined || isNew ? null : (
        <ScheduleDetails key={selected.name} schedule={selected} snapshot={snapshot} />
      )}
    </section>
  );
}

const EXAMPLE = { cron: "30 2 * * *", task: { type: "process", data: "report" } };

function goToSchedule(name: string | null): void {
  goTo("schedules", name);
}

function columnsAt(nowMs: number): readonly Column<ScheduleJson>[] {
  return [
    { title: "Schedule", width: "minmax(8ch, 1fr)", cell: ({ name }) => name },
    {
      title: "State",
      width: "11ch",
      cell: ({ paused, finished }) => {
        if (finished) return <StateMark state="done">finished</StateMark>;
        return paused ? <StateMark state="waiting">paused</StateMark> : "on";
      },
    },
    {
      title: "Repeats",
      width: "minmax(10ch, 18ch)",
      cell: ({ cron, everyMs }) =>
        everyMs === null ? <code>{cron}</code> : `every ${formatExactDuration(everyMs)}`,
    },
    { title: "Time zone", width: "16ch", isHiddenOnPhone: true, cell: ({ timezone }) => timezone },
    {
      title: "Type",
      width: "minmax(8ch, 16ch)",
      isHiddenOnPhone: true,
      cell: ({ task }) => task.type,
    },
    {
      title: "Next in",
      width: "8ch",
      align: "end",
      cell: ({ nextAt }) => (
        <time class="figure" title={nextAt ?? ""}>
          {nextAt === null ? "–" : formatDuration(Date.parse(nextAt) - nowMs)}
        </time>
      ),
    },
    {
      title: "Last run",
      width: "12ch",
      align: "end",
      isHiddenOnPhone: true,
      cell: ({ lastTaskAt }) =>
        lastTaskAt === null ? "–" : <Age atMs={Date.parse(lastTaskAt)} nowMs={nowMs} ago />,
    },
    {
      title: "Submitted",
      width: "9ch",
      align: "end",
      isHiddenOnPhone: true,
      cell: ({ fired, skipped }) => <Figure value={fired - skipped} />,
    },
    {
      title: "Skipped",
      width: "8ch",
      align: "end",
      isHiddenOnPhone: true,
      cell: ({ skipped }) => <Figure value={skipped} />,
    },
  ];
}
