// The landing page: what needs attention, each queue's progress, and the last day.
import { useSignal } from "@preact/signals";
import type {
  AttentionJson,
  ProblemKind,
  QueueSummaryJson,
  WorkProblemJson,
} from "../../../contract/resources/attention.js";
import type { HealthReport } from "../../../contract/resources/overview.js";
import type { Snapshot } from "../../state/history.js";
import { Age, formatDuration, withLocalTimes } from "../../components/age.js";
import { curl, Empty } from "../../components/empty.js";
import { formatNumber } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { type Column, numberColumn, Table } from "../../components/table.js";
import { useResponse } from "../../state/responses.js";
import { currentRoute, goTo, hrefOf, setParams } from "../../state/route.js";
import { UNSERVED_CODE } from "../health/checks.js";
import { Charts } from "../queues/charts.js";
import { WaitCounts } from "../queues/queue-table.js";
import { Button } from "../../components/button.js";
import { limitPerKind } from "../../../contract/presentation.js";
import "./overview.css";

const SHOWN_PER_KIND = 3;

export function Overview({ snapshot }: { readonly snapshot: Snapshot }) {
  const { data, problem } = useResponse<AttentionJson>("attention", { minIntervalMs: 2_000 });
  return (
    <section class="view overview">
      <h1 class="unseen">Overview</h1>
      <Problems attention={data} failure={problem} snapshot={snapshot} />
      {data === undefined ? null : <QueueSummaries {...data} />}
      <section aria-labelledby="activity">
        <h2 id="activity">Activity</h2>
        <Charts scope={{ kind: "all" }} snapshot={snapshot} defaultFrom="24h" maxCharts={2} />
      </section>
    </section>
  );
}

interface ProblemsProps {
  readonly attention: AttentionJson | undefined;
  /** Why `attention` is missing or stale. */
  readonly failure: string | null;
  readonly snapshot: Snapshot;
}

function Problems({ attention, failure, snapshot: { frame, nowMs, isPast } }: ProblemsProps) {
  const showsAll = useSignal(false);
  const { problems = [], omitted = 0, partial = false } = attention ?? {};
  const listsUnserved = problems.some(({ kind }) => kind === "no-worker");
  const reasons = frame.health.reasons.filter(
    ({ code }) => code !== UNSERVED_CODE || !listsUnserved,
  );
  const shown = showsAll.value ? problems : limitPerKind(problems, SHOWN_PER_KIND);
  return (
    <section aria-labelledby="attention">
      <h2 id="attention">Needs attention</h2>
      <ul class="problems">
        {reasons.map(({ message }) => (
          <li key={message}>
            <StateMark state={frame.health.status}>Mesh health</StateMark>
            <a href={hrefOf("health")}>{message}</a>
          </li>
        ))}
        {shown.map((problem) => {
          const { title, state } = LABELS[problem.kind];
          const hasTasks = problem.queue !== "";
          const subject = hasTasks ? problem.filter : problem.message;
          return (
            <li key={JSON.stringify([problem.kind, subject, problem.schedule])}>
              <StateMark state={state}>{title}</StateMark>
              <a href={causeOf(problem)}>{withLocalTimes(problem.message)}</a>
              <span class="aside">
                {problem.since === null ? null : (
                  <>
                    began <Age atMs={Date.parse(problem.since)} nowMs={nowMs} ago />
                    {hasTasks ? " · " : null}
                  </>
                )}
                {hasTasks ? <a href={hrefOf("tasks", null, problem.filter)}>list tasks</a> : null}
              </span>
            </li>
          );
        })}
      </ul>
      {shown.length < problems.length ? (
        <Button onClick={() => (showsAll.value = true)}>
          Show {problems.length - shown.length} more
        </Button>
      ) : (
        omitted > 0 && <p class="aside">{formatNumber(omitted)} more are not listed.</p>
      )}
      {failure !== null ? (
        <p class="error-text">The queues cannot be checked now: {failure}</p>
      ) : attention === undefined ? (
        <p class="aside">
          {isPast ? "The queues were not recorded at this time." : "Checking the queues…"}
        </p>
      ) : (
        reasons.length + problems.length === 0 && (
          <p>
            <StateMark state="done">Nothing right now.</StateMark>{" "}
            <span class="aside">
              Missing workers, growing backlogs, stopped tasks, new errors and failing schedules
              appear here.
            </span>
          </p>
        )
      )}
      {partial ? <p class="aside">Only the newest dead tasks were checked.</p> : null}
      {frame.health.status === "unhealthy" ? null : <MachineLoss />}
    </section>
  );
}

const MACHINE_LOSS_TEXTS = {
  yes: "The mesh would survive the loss of any one machine",
  no: "The mesh would not survive the loss of a machine",
  unknown: "It is unknown whether the mesh would survive the loss of a machine",
} as const;

/** Not shown as a problem: one machine is normal in development, and a failed node is listed above. */
function MachineLoss() {
  const { data, problem } = useResponse<HealthReport>("health", { minIntervalMs: 2_000 });
  if (data?.faultTolerance === undefined || problem !== null) return null;
  const { survivesMachineLoss, reasons } = data.faultTolerance;
  const text = MACHINE_LOSS_TEXTS[survivesMachineLoss];
  return (
    <p class="aside machine-loss">
      {reasons.length === 0 ? text : `${text}: ${reasons.join("; ")}`}.
    </p>
  );
}

const LABELS: Readonly<Record<ProblemKind, { title: string; state: string }>> = {
  "no-worker": { title: "No worker", state: "dead" },
  "growing-backlog": { title: "Growing backlog", state: "waiting" },
  "blocked-key": { title: "Blocked key", state: "dead" },
  stopped: { title: "Stopped task", state: "dead" },
  "new-errors": { title: "New error", state: "failed" },
  "failing-queue": { title: "Failing queue", state: "failed" },
  "failing-schedule": { title: "Failing schedule", state: "failed" },
  "stuck-flow": { title: "Stuck flow", state: "waiting" },
  "dead-letter-limit": { title: "Dead letters at their limit", state: "failed" },
  "overdue-backup": { title: "Overdue backup", state: "failed" },
};

/** The page that shows a problem's cause. */
function causeOf({ kind, queue, type, filter, taskId, schedule }: WorkProblemJson): string {
  if (kind === "no-worker") return hrefOf("workers", null, { queue, type });
  if (kind === "overdue-backup") return hrefOf("mesh");
  if (kind === "growing-backlog") return hrefOf("queues", queue);
  if (schedule !== null) return hrefOf("schedules", schedule);
  return hrefOf("tasks", taskId, taskId === null ? filter : {});
}

const COLUMNS: readonly Column<QueueSummaryJson>[] = [
  {
    title: "Queue",
    width: "minmax(8ch, 1fr)",
    cell: ({ name, paused, problem }) => (
      <>
        {problem === null ? name : <StateMark state={LABELS[problem].state}>{name}</StateMark>}{" "}
        {paused ? <StateMark state="paused" /> : null}
      </>
    ),
  },
  numberColumn("Pending", (row) => row.pending),
  numberColumn("Oldest", (row) => (row.pending === 0 ? null : row.oldestWaitingMs), {
    format: formatDuration,
  }),
  numberColumn("Running", (row) => row.running, { isHiddenOnPhone: true }),
  numberColumn("Workers", (row) => row.workers),
  numberColumn("Completed/s", (row) => row.completedPerSecond, { isHiddenOnPhone: true }),
  numberColumn("Failing", (row) => row.failureRate, {
    format: (share) => `${formatNumber(share * 100)}%`,
    isHiddenOnPhone: true,
  }),
  numberColumn("Dead", (row) => row.dead, { isHiddenOnPhone: true }),
  numberColumn("Time to drain", (row) => (row.pending === 0 ? null : (row.drainMs ?? Infinity)), {
    format: (ms) => (ms === Infinity ? "not draining" : formatDuration(ms)),
    isHiddenOnPhone: true,
  }),
];

function QueueSummaries({ queues }: AttentionJson) {
  const text = currentRoute().params["queue"] ?? "";
  const rows = queues
    .filter(({ name }) => name.toLowerCase().includes(text.trim().toLowerCase()))
    .sort((a, b) => Number(a.problem === null) - Number(b.problem === null));
  return (
    <section aria-labelledby="queues">
      <div class="heading">
        <h2 id="queues">Queues</h2>
        <span class="aside spring">{formatNumber(rows.length)}</span>
        <input
          type="search"
          aria-label="Find a queue"
          placeholder="Find a queue"
          value={text}
          onInput={({ currentTarget }) => setParams({ queue: currentTarget.value || null })}
        />
      </div>
      <Table
        label="Queues"
        columns={COLUMNS}
        rows={rows}
        keyOf={({ name }) => name}
        onOpen={({ name }) => goTo("queues", name)}
        empty={
          text === "" ? (
            <Empty command={curl("POST", "tasks", { type: "process", data: "hi" })}>
              No tasks yet. <a href={hrefOf("tasks", "new")}>Submit one</a>, or run this command:
            </Empty>
          ) : (
            <Empty>No queue’s name contains “{text}”.</Empty>
          )
        }
      />
      {queues.some(({ scheduled }) => scheduled > 0) ? <WaitCounts queue={null} /> : null}
    </section>
  );
}
