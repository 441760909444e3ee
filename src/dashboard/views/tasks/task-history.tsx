// Builds and renders a task's history: its acceptance, each attempt, its outcome, and the waits in between.
import type { AttemptJson, TaskJson } from "../../../contract/resources/task.js";
import type { StepPageJson } from "../../../contract/resources/step.js";
import type { ReasonJson, WhyJson } from "../../../contract/resources/why.js";
import { attemptErrorText } from "../../../contract/worker-protocol.js";
import { formatSpan, formatClock, withLocalTimes } from "../../components/age.js";
import { formatNumber } from "../../components/figure.js";
import { StackTrace } from "../../components/stack-trace.js";
import { StateMark } from "../../components/state-mark.js";
import type { Snapshot } from "../../state/history.js";
import { hrefOf } from "../../state/route.js";
import { processOf } from "../workers/external.js";
import { isLastError } from "./last-error.js";
import { Section } from "./section.js";
import { shownOutcome, shownStatus } from "../../../contract/presentation.js";

interface HistoryEntry {
  /** A `StateMark` state. Null if the entry has none. */
  readonly state: string | null;
  readonly title: string;
  /** Start time, in ms since the epoch. */
  readonly atMs: number;
  /** The preceding wait, such as "waited 1.2 s". Null if there was none. */
  readonly precedingWait: string | null;
  readonly summary: string;
  readonly attempt?: Pick<AttemptJson, "error" | "stack"> & Pick<TaskJson, "workerId" | "fence">;
}

const STATE_OF_OUTCOME: Readonly<Record<string, string>> = {
  completed: "completed",
  failed: "failed",
  timed_out: "failed",
  lost: "lost",
  lapsed: "lost",
  suspended: "waiting",
  rolled_back: "completed",
};

/** Shorter waits are not shown. */
const MIN_WAIT_MS = 1;
const MAX_ERROR_CHARS = 160;

function historyOf({
  task,
  undone = [],
  snapshot: { nowMs },
}: TaskHistoryProps): readonly HistoryEntry[] {
  let waitingSinceMs = Date.parse(task.createdAt);
  const entries: HistoryEntry[] = [
    { state: null, title: "Accepted", atMs: waitingSinceMs, precedingWait: null, summary: "" },
  ];
  for (const finishedAttempt of task.history) {
    const startMs = Date.parse(
      finishedAttempt.startedAt ?? finishedAttempt.finishedAt ?? task.createdAt,
    );
    const hasUndone = undone.some(({ fence }) => fence === finishedAttempt.fence);
    entries.push(
      attemptEntry(task, finishedAttempt, hasUndone, {
        startMs,
        waitedMs: startMs - waitingSinceMs,
      }),
    );
    waitingSinceMs = Date.parse(finishedAttempt.finishedAt ?? task.createdAt);
  }
  return [...entries, finalEntry(task, { waitingSinceMs, nowMs })];
}

function attemptEntry(
  task: TaskJson,
  attempt: AttemptJson,
  hasUndone: boolean,
  { startMs, waitedMs }: { readonly startMs: number; readonly waitedMs: number },
): HistoryEntry {
  const { workerId, outcome, startedAt, finishedAt, error, stack, fence } = attempt;
  const isEarlierRollback = hasUndone && fence < (task.rollback?.fence ?? Infinity);
  const shown =
    isEarlierRollback && outcome === "suspended" ? "rolled_back" : shownOutcome(task, attempt);
  const ranMs = Date.parse(finishedAt ?? "") - Date.parse(startedAt ?? "");
  const outcomeText = shown.replaceAll("_", " ");
  const durationSuffix = Number.isNaN(ranMs) ? "" : ` after ${formatSpan(ranMs)}`;
  return {
    state: STATE_OF_OUTCOME[shown] ?? "cancelled",
    title: hasUndone ? "Rollback" : attemptTitle(task, attempt.attempt, fence),
    atMs: startMs,
    precedingWait: waitText(waitedMs),
    summary: `${outcomeText}${durationSuffix}`,
    attempt: { workerId, fence, stack, error: attemptErrorText({ outcome, error }) },
  };
}

/** The task's outcome, or its current state. */
function finalEntry(
  task: TaskJson,
  { waitingSinceMs, nowMs }: { readonly waitingSinceMs: number; readonly nowMs: number },
): HistoryEntry {
  const { status, startedAt, finishedAt } = task;
  const progress = task.progress === null ? "" : `${formatNumber(task.progress)}% done`;
  if (status === "running") {
    const startMs = Date.parse(startedAt ?? task.createdAt);
    return {
      state: status,
      title: attemptTitle(task, task.attempts, task.fence),
      atMs: startMs,
      precedingWait: waitText(startMs - waitingSinceMs),
      summary: `running for ${formatSpan(nowMs - startMs)}${progress && `, ${progress}`}`,
      attempt: { workerId: task.workerId, fence: task.fence, stack: null, error: null },
    };
  }
  if (finishedAt === null) {
    const title = `Waiting for ${formatSpan(nowMs - waitingSinceMs)}`;
    const summary = task.history.at(-1)?.outcome === "suspended" ? progress : "";
    return { state: status, title, atMs: waitingSinceMs, precedingWait: null, summary };
  }
  const endMs = Date.parse(finishedAt);
  const state = shownStatus(task);
  return {
    state,
    title: state.charAt(0).toUpperCase() + state.slice(1),
    atMs: endMs,
    precedingWait: waitText(endMs - waitingSinceMs),
    summary: `${formatSpan(endMs - Date.parse(task.createdAt))} in total`,
  };
}

function attemptTitle({ rollback }: TaskJson, attempt: number, fence: number | null): string {
  return (fence ?? 0) > (rollback?.fence ?? Infinity) ? "Rollback" : `Attempt ${attempt}`;
}

function waitText(ms: number): string | null {
  return ms < MIN_WAIT_MS ? null : `waited ${formatSpan(ms)}`;
}

export interface TaskHistoryProps {
  readonly task: TaskJson;
  /** Undefined until loaded. */
  readonly why: WhyJson | undefined;
  /** Identifies the attempts of earlier rollbacks, which the task forgets when it is retried. */
  readonly undone: StepPageJson["undone"];
  readonly snapshot: Snapshot;
}

export function TaskHistory(props: TaskHistoryProps) {
  const entries = historyOf(props);
  return (
    <Section title="History">
      <ol class="task-history" aria-label="Task history">
        {entries.map(({ state, title, atMs, precedingWait, summary, attempt }, at) => {
          const text = [precedingWait, summary].filter(Boolean).join(", ");
          const error = attempt?.error ?? "";
          const isNew =
            error !== entries[at - 1]?.attempt?.error && !isLastError(props.task, error);
          return (
            <li key={at}>
              <h3>{state === null ? title : <StateMark state={state}>{title}</StateMark>}</h3>
              <time dateTime={new Date(atMs).toISOString()}>{formatClock(atMs)}</time>
              {attempt === undefined ? (
                <p>{text}</p>
              ) : (
                <details>
                  <summary>
                    {text} on {attempt.workerId ?? "a worker"}{" "}
                    {isNew ? (
                      <span class="data-text">{error.slice(0, MAX_ERROR_CHARS)}</span>
                    ) : null}
                  </summary>
                  <AttemptDetails {...props} attempt={attempt} />
                </details>
              )}
            </li>
          );
        })}
      </ol>
    </Section>
  );
}

/** Why an attempt ran on its worker, and why it ended. */
function AttemptDetails({
  attempt,
  why,
  snapshot,
}: TaskHistoryProps & Required<Pick<HistoryEntry, "attempt">>) {
  const { workerId, fence, error, stack } = attempt;
  const { placed, ended } = why?.attempts.find((one) => one.fence === fence) ?? {};
  const process = processOf(snapshot.frame.workers?.find(({ id }) => id === workerId));
  return (
    <>
      {workerId === null ? null : (
        <p class="aside">
          Worker <a href={hrefOf("workers", workerId)}>{workerId}</a>
          {process === "" ? "" : ` (${process})`}. {placed && formatSentence(placed)}
        </p>
      )}
      <p>{ended ? formatSentence(ended) : error}</p>
      <StackTrace stack={stack} shownText={error ?? ""} />
    </>
  );
}

/** Formats the message as a sentence. */
export function formatSentence({ message }: Pick<ReasonJson, "message">): string {
  const text = withLocalTimes(message.trim());
  // Worker IDs stay lowercase, even at the start of a sentence.
  const first = /^(n\d|\S+~)/.test(text) ? text.slice(0, 1) : text.slice(0, 1).toUpperCase();
  return `${first}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}
