// Builds and renders a task's history: its acceptance, each attempt, its outcome, and the waits in between.
import type { AttemptJson, TaskJson } from "../../../contract/resources/task.js";
import type { ReasonJson, WhyJson } from "../../../contract/resources/why.js";
import { attemptErrorText } from "../../../contract/worker-protocol.js";
import { formatSpan, formatClock } from "../../components/age.js";
import { formatNumber } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";

export interface HistoryEntry {
  /** A `StateMark` state. Null if the entry has none. */
  readonly state: string | null;
  readonly title: string;
  /** Start time, in ms since the epoch. */
  readonly atMs: number;
  /** The preceding wait, such as "waited 1.2 s". Null if there was none. */
  readonly precedingWait: string | null;
  readonly lines: readonly string[];
}

const STATE_OF_OUTCOME: Readonly<Record<string, string>> = {
  completed: "completed",
  failed: "failed",
  timed_out: "failed",
  lost: "lost",
  lapsed: "lost",
  suspended: "waiting",
};

/** Shorter waits are not shown. */
const MIN_WAIT_MS = 1;
const MAX_LINE_LENGTH = 160;

/** @param why undefined until loaded */
export function historyOf(
  task: TaskJson,
  why: WhyJson | undefined,
  nowMs: number,
): readonly HistoryEntry[] {
  let waitingSinceMs = Date.parse(task.createdAt);
  const entries: HistoryEntry[] = [
    { state: null, title: "Accepted", atMs: waitingSinceMs, precedingWait: null, lines: [] },
  ];
  for (const finishedAttempt of task.history) {
    const startMs = Date.parse(
      finishedAttempt.startedAt ?? finishedAttempt.finishedAt ?? task.createdAt,
    );
    entries.push(attemptEntry(finishedAttempt, { startMs, waitedMs: startMs - waitingSinceMs }));
    waitingSinceMs = Date.parse(finishedAttempt.finishedAt ?? task.createdAt);
  }
  return [...entries, finalEntry(task, why, { waitingSinceMs, nowMs })];
}

function attemptEntry(
  { attempt: attemptNumber, workerId, outcome, startedAt, finishedAt, error }: AttemptJson,
  { startMs, waitedMs }: { readonly startMs: number; readonly waitedMs: number },
): HistoryEntry {
  const ranMs = Date.parse(finishedAt ?? "") - Date.parse(startedAt ?? "");
  const outcomeText = outcome.replaceAll("_", " ");
  const durationSuffix = Number.isNaN(ranMs) ? "" : ` after ${formatSpan(ranMs)}`;
  return {
    state: STATE_OF_OUTCOME[outcome] ?? "cancelled",
    title: `Attempt ${attemptNumber} on ${workerId ?? "a worker"}`,
    atMs: startMs,
    precedingWait: waitText(waitedMs),
    lines: [`${outcomeText}${durationSuffix}`, ...firstLine(attemptErrorText({ outcome, error }))],
  };
}

/** The task's outcome, or its current state. */
function finalEntry(
  task: TaskJson,
  why: WhyJson | undefined,
  { waitingSinceMs, nowMs }: { readonly waitingSinceMs: number; readonly nowMs: number },
): HistoryEntry {
  const { status, startedAt, finishedAt } = task;
  const reason = why?.reasons[0];
  if (status === "running") {
    const startMs = Date.parse(startedAt ?? task.createdAt);
    const progress = task.progress === null ? [] : [`${formatNumber(task.progress)}% done`];
    return {
      state: status,
      title: `Attempt ${task.attempts} on ${task.workerId ?? "a worker"}`,
      atMs: startMs,
      precedingWait: waitText(startMs - waitingSinceMs),
      lines: [`running for ${formatSpan(nowMs - startMs)}`, ...progress],
    };
  }
  if (finishedAt === null) {
    const lines = reason === undefined ? [] : [formatSentence(reason).slice(0, MAX_LINE_LENGTH)];
    const title = `Waiting for ${formatSpan(nowMs - waitingSinceMs)}`;
    return { state: status, title, atMs: waitingSinceMs, precedingWait: null, lines };
  }
  const endMs = Date.parse(finishedAt);
  const title = { completed: "Completed", dead: "Dead", cancelled: "Cancelled" }[status as string];
  return {
    state: status,
    title: title ?? status,
    atMs: endMs,
    precedingWait: waitText(endMs - waitingSinceMs),
    lines: [`${formatSpan(endMs - Date.parse(task.createdAt))} in total`],
  };
}

function waitText(ms: number): string | null {
  return ms < MIN_WAIT_MS ? null : `waited ${formatSpan(ms)}`;
}

function firstLine(error: string | null): readonly string[] {
  const [line = ""] = error?.split("\n", 1) ?? [];
  return line === "" ? [] : [line.slice(0, MAX_LINE_LENGTH)];
}

// Renders the history from left to right, or from top to bottom on narrow screens.

export function TaskHistory({ entries }: { readonly entries: readonly HistoryEntry[] }) {
  return (
    <ol class="tale" aria-label="Task history">
      {entries.map(({ state, title, atMs, precedingWait, lines }, at) => (
        <li key={at}>
          <p class="before">{precedingWait}</p>
          <h2>{state === null ? title : <StateMark state={state}>{title}</StateMark>}</h2>
          <time dateTime={new Date(atMs).toISOString()}>{formatClock(atMs)}</time>
          {lines.map((line) => (
            <p key={line}>{line}</p>
          ))}
        </li>
      ))}
    </ol>
  );
}

/** Formats the message as a sentence. */
export function formatSentence({ message }: Pick<ReasonJson, "message">): string {
  const text = message.trim();
  // Worker IDs stay lowercase, even at the start of a sentence.
  const first = /^(n\d|\S+~)/.test(text) ? text.slice(0, 1) : text.slice(0, 1).toUpperCase();
  return `${first}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}
