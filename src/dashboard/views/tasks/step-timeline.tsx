// A task's steps, waits and children on one time axis.
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { shownStatus } from "../../../contract/presentation.js";
import type { TaskPage } from "../../../contract/resources/responses.js";
import type { StepFailureJson, StepJson, StepPageJson } from "../../../contract/resources/step.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { isUndo } from "../../../contract/retry-preview.js";
import { ActionButton } from "../../components/action.js";
import { formatClock, formatSpan } from "../../components/age.js";
import { formatNumber } from "../../components/figure.js";
import { StateMark, toneOf } from "../../components/state-mark.js";
import { useResponse } from "../../state/responses.js";
import { hrefOf } from "../../state/route.js";
import { isLastError } from "./last-error.js";
import { retryAction } from "./retry.js";
import { JsonText, Section } from "./section.js";
import { nameOf } from "./submission.js";
import { Button } from "../../components/button.js";

const MAX_CHILDREN = 20;
const MAX_PREVIEW_CHARS = 80;

/** A call stays open in the record if its task finishes first. */
const LEFT_OPEN: Readonly<Record<string, string>> = {
  waiting: "abandoned",
  started: "unfinished",
};

interface Row {
  readonly key: string;
  readonly name: ComponentChildren;
  readonly kind: string;
  /** The name to retry from, if the row has one. */
  readonly step?: string | undefined;
  readonly status: string;
  readonly startMs: number;
  /** Null until it finishes. */
  readonly endMs: number | null;
  readonly detail: ComponentChildren;
  /** The step's failed tries, oldest first. */
  readonly failures?: readonly StepFailureJson[];
}

interface Axis {
  readonly fromMs: number;
  readonly toMs: number;
}

export interface StepTimelineProps {
  readonly task: TaskJson;
  readonly firstPage: StepPageJson | undefined;
  readonly nowMs: number;
  readonly canAct: boolean;
}

export function StepTimeline({ task, firstPage, nowMs, canAct }: StepTimelineProps) {
  // The cursors that lead to the current page.
  const cursors = useSignal<readonly string[]>([]);
  const cursor = cursors.value.at(-1);
  const laterPage = useResponse<StepPageJson>(
    cursor === undefined ? null : `tasks/${task.id}/steps?cursor=${encodeURIComponent(cursor)}`,
  ).data;
  const page = cursor === undefined ? firstPage : laterPage;
  const childPage = useResponse<TaskPage>(
    task.children ? `tasks?parent=${task.id}&order=oldest&limit=${MAX_CHILDREN}` : null,
  ).data;
  const rows = [
    ...stepRows(page, task, nowMs),
    ...discardedUndoRows(page),
    ...(childPage?.tasks ?? []).map(childRow),
  ].sort((a, b) => a.startMs - b.startMs);
  if (rows.length === 0 && cursor === undefined && !task.children) return null;
  const axis = {
    fromMs: rows[0]?.startMs ?? nowMs,
    toMs: Math.max(...rows.map(({ startMs, endMs }) => endMs ?? Math.max(startMs, nowMs))),
  };
  const nextCursor = page?.nextCursor ?? null;
  return (
    <Section title="Steps and children">
      <ol class="step-rows" tabIndex={0}>
        {rows.map((row) => (
          <TimelineRow key={row.key} row={row} axis={axis} task={task} canAct={canAct} />
        ))}
      </ol>
      <div class="task-actions">
        {cursor === undefined ? null : (
          <Button onClick={() => (cursors.value = cursors.value.slice(0, -1))}>
            Earlier steps
          </Button>
        )}
        {nextCursor === null ? null : (
          <Button onClick={() => (cursors.value = [...cursors.value, nextCursor])}>
            Later steps
          </Button>
        )}
        <ChildCounts task={task} shown={childPage?.tasks.length ?? 0} />
      </div>
    </Section>
  );
}

function ChildCounts({ task, shown }: { readonly task: TaskJson; readonly shown: number }) {
  if (!task.children) return null;
  const { total, completed, dead, cancelled } = task.children;
  const unfinished = total - completed - dead - cancelled;
  const counts = Object.entries({ completed, dead, cancelled, unfinished })
    .filter(([, count]) => count > 0)
    .map(([status, count]) => `${formatNumber(count)} ${status}`);
  return (
    <>
      <p class="aside">
        Children: {counts.join(", ")}.{shown < total ? ` The first ${shown} are listed.` : ""}
      </p>
      <a href={hrefOf("tasks", null, { parent: task.id })}>List all children</a>
    </>
  );
}

function TimelineRow({
  row,
  axis,
  task,
  canAct,
}: {
  readonly canAct: boolean;
  readonly task: TaskJson;
  readonly row: Row;
  readonly axis: Axis;
}) {
  const { name, kind, status, startMs, endMs, detail, step, failures } = row;
  const hasFailed = task.status === "dead" || task.status === "cancelled";
  const canRetry = canAct && hasFailed && task.rollback?.state !== "failed";
  const durationMs = Math.max(0, (endMs ?? axis.toMs) - startMs);
  const percent = (ms: number): string => `${(100 * ms) / Math.max(1, axis.toMs - axis.fromMs)}%`;
  const start = new Date(startMs).toISOString();
  return (
    <li>
      <span>
        {name} <span class="aside">{kind}</span>
      </span>
      <StateMark state={status}>{status.replaceAll("_", " ")}</StateMark>
      <time dateTime={start}>{formatClock(startMs)}</time>
      <span class="step-track" aria-hidden="true">
        <span
          class={`tone-${toneOf(status)}`}
          style={{ left: percent(startMs - axis.fromMs), width: percent(durationMs) }}
        />
      </span>
      <span class="figure">{formatSpan(durationMs)}</span>
      <div class="data-text">
        {detail}
        {failures === undefined ? null : <FailedTries failures={failures} task={task} />}
        {canRetry && step !== undefined ? (
          <div>
            <ActionButton run={retryAction(task, { fromStep: step })}>
              Retry from here…
            </ActionButton>
          </div>
        ) : null}
      </div>
    </li>
  );
}

/** The undos that a retry has discarded, with their steps if it has discarded those too. Their effects remain. */
function discardedUndoRows(
  { steps, undone = [] }: Pick<StepPageJson, "steps" | "undone"> = { steps: [] },
): Row[] {
  const hasStep = (name: string, fence: number): boolean =>
    steps.some((step) => step.name === name && step.fence <= fence);
  return undone
    .filter(({ name, fence }) => !hasStep(`undo:${name}`, fence))
    .map(({ name, fence, at }) => ({
      key: `undone ${name} ${at}`,
      name: hasStep(name, fence) ? `undo:${name}` : `${name}, then undo:${name}`,
      kind: "before a retry",
      status: "completed",
      startMs: Date.parse(at),
      endMs: Date.parse(at),
      detail: null,
    }));
}

function labelOf({ kind, status, undo }: StepJson): string {
  if (kind !== "run") return kind;
  if (status === "waiting") return "wait";
  if (undo === "final") return "final step";
  return undo === "function" ? "step with undo" : "step";
}

function stepRow(step: StepJson, task: TaskJson, nowMs: number): Row {
  const { name, kind, wakeAt } = step;
  const status = (task.finishedAt !== null && LEFT_OPEN[step.status]) || step.status;
  const wakeVerb = kind === "sleep" ? "wakes" : "times out";
  return {
    key: `${kind} ${name}`,
    step: step.fence === 0 || isUndo(name) ? undefined : name,
    name,
    kind: labelOf(step),
    status,
    startMs: Date.parse(step.startedAt),
    endMs: parseTime(step.finishedAt ?? task.finishedAt),
    detail:
      status === "waiting" && wakeAt !== null ? (
        `${wakeVerb} in ${formatSpan(Date.parse(wakeAt) - nowMs)}`
      ) : (
        <Value task={task} value={step.value} />
      ),
  };
}

/** One row for each step, which spans all its tries. */
function stepRows(page: StepPageJson | undefined, task: TaskJson, nowMs: number): Row[] {
  const recorded = (page?.steps ?? []).map((step) => stepRow(step, task, nowMs));
  const rows = new Map(recorded.map((row) => [row.key, row]));
  for (const failure of page?.failures ?? []) {
    const { name } = failure;
    const key = `run ${name}`;
    const [startMs, endMs] = [Date.parse(failure.startedAt), Date.parse(failure.finishedAt)];
    const row: Row = rows.get(key) ?? {
      key,
      step: name,
      name,
      kind: "step",
      status: "failed",
      startMs,
      endMs,
      detail: null,
    };
    rows.set(key, {
      ...row,
      startMs: Math.min(row.startMs, startMs),
      endMs: Math.max(row.endMs ?? endMs, endMs),
      failures: [...(row.failures ?? []), failure],
    });
  }
  return [...rows.values()];
}

function FailedTries({
  failures,
  task,
}: Required<Pick<Row, "failures">> & { readonly task: TaskJson }) {
  const latest = failures.at(-1)?.error ?? "";
  return (
    <details>
      <summary>
        {formatNumber(failures.length)} failed {failures.length === 1 ? "try" : "tries"}
        {isLastError(task, latest) ? "" : `: ${latest}`}
      </summary>
      {failures.map(({ startedAt, error }, at) => (
        <p key={at}>
          <time dateTime={startedAt}>{formatClock(Date.parse(startedAt))}</time> {error}
        </p>
      ))}
    </details>
  );
}

function childRow(child: TaskJson): Row {
  const { id, status, error } = child;
  return {
    key: id,
    name: <a href={hrefOf("tasks", id)}>{nameOf(child)}</a>,
    kind: "child",
    status: shownStatus(child),
    startMs: Date.parse(child.createdAt),
    endMs: parseTime(child.finishedAt),
    detail:
      status === "completed" ? (
        <Value task={child} value={child.result} />
      ) : (
        error?.message.slice(0, MAX_PREVIEW_CHARS)
      ),
  };
}

function Value({ task, value }: { readonly task: TaskJson; readonly value: unknown }) {
  const isOpen = useSignal(false);
  if (value === null || value === undefined) return null;
  if (task.payloadHidden === true) return <>hidden</>;
  const text = JSON.stringify(value);
  if (text.length <= MAX_PREVIEW_CHARS) return <>{text}</>;
  return (
    <details onToggle={({ currentTarget }) => (isOpen.value = currentTarget.open)}>
      <summary>{text.slice(0, MAX_PREVIEW_CHARS)}…</summary>
      {isOpen.value ? <JsonText value={value} /> : null}
    </details>
  );
}

function parseTime(time: string | null): number | null {
  return time === null ? null : Date.parse(time);
}
