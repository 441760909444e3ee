// Builds and renders a task's history: its acceptance, each attempt, its outcome, and the waits in between.
import type { AttemptJson, TaskJson } from "../../../contract/resources/task.js";
import type { ReasonJson, WhyJson } from "../../../contract/resources/why.js";
import { attemptErrorText } from "../../../contract/worker-protocol.js";
import { formatSpan, formatClock } from "../../pieces/age.js";
import { formatNumber } from "../../pieces/figure.js";
import { StateMark } from "../../pieces/state-mark.js";

export interface Chapter {
  /** A `StateMark` state. Null if the entry has none. */
  readonly state: string | null;
  readonly title: string;
  /** Start time, in ms since the epoch. */
  readonly atMs: number;
  /** The preceding wait, such as "waited 1.2 s". Null if there was none. */
  readonly before: string | null;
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
const MAX_LINE = 160;

/** @param why undefined until loaded */
export function storyOf(
  task: TaskJson,
  why: WhyJson | undefined,
  nowMs: number,
): readonly Chapter[] {
  const chapters = [accepted(task, why)];
  let freeSinceMs = Date.parse(task.createdAt);
  for (const ended of task.history) {
    const known = why?.attempts.find(({ fence }) => fence === ended.fence);
    const startMs = Date.parse(ended.startedAt ?? ended.finishedAt ?? task.createdAt);
    chapters.push(attempt(ended, known, { startMs, waitedMs: startMs - freeSinceMs }));
    freeSinceMs = Date.parse(ended.finishedAt ?? task.createdAt);
  }
  return [...chapters, lastOf(task, why, { freeSinceMs, nowMs })];
}

function accepted({ createdAt }: TaskJson, why: WhyJson | undefined): Chapter {
  const entry = why?.accepted ?? null;
  return {
    state: null,
    title: "Accepted",
    atMs: Date.parse(createdAt),
    before: null,
    lines: entry === null ? [] : [entryText(entry), "stored on a majority of the nodes"],
  };
}

function attempt(
  { attempt: number, workerId, fence, outcome, startedAt, finishedAt, error }: AttemptJson,
  why: WhyJson["attempts"][number] | undefined,
  { startMs, waitedMs }: { readonly startMs: number; readonly waitedMs: number },
): Chapter {
  const ranMs = Date.parse(finishedAt ?? "") - Date.parse(startedAt ?? "");
  const words = outcome.replaceAll("_", " ");
  const after = Number.isNaN(ranMs) ? "" : ` after ${formatSpan(ranMs)}`;
  return {
    state: STATE_OF_OUTCOME[outcome] ?? "cancelled",
    title: `Attempt ${number} on ${workerId ?? "a worker"}`,
    atMs: startMs,
    before: waitText(waitedMs),
    lines: [
      fenceText(fence, why?.term),
      `${words}${after}`,
      ...firstLine(attemptErrorText({ outcome, error })),
    ],
  };
}

/** The task's outcome, or its current state. */
function lastOf(
  task: TaskJson,
  why: WhyJson | undefined,
  { freeSinceMs, nowMs }: { readonly freeSinceMs: number; readonly nowMs: number },
): Chapter {
  const { status, startedAt, finishedAt } = task;
  const reason = why?.reasons[0];
  if (status === "running") {
    const startMs = Date.parse(startedAt ?? task.createdAt);
    const term = why?.attempts.find(({ fence }) => fence === task.fence)?.term;
    const progress = task.progress === null ? [] : [`${formatNumber(task.progress)}% done`];
    return {
      state: status,
      title: `Attempt ${task.attempts} on ${task.workerId ?? "a worker"}`,
      atMs: startMs,
      before: waitText(startMs - freeSinceMs),
      lines: [
        fenceText(task.fence, term),
        `running for ${formatSpan(nowMs - startMs)}`,
        ...progress,
      ],
    };
  }
  if (finishedAt === null) {
    const lines = reason === undefined ? [] : [sentence(reason).slice(0, MAX_LINE)];
    const title = `Waiting for ${formatSpan(nowMs - freeSinceMs)}`;
    return { state: status, title, atMs: freeSinceMs, before: null, lines };
  }
  const endMs = Date.parse(finishedAt);
  const title = { completed: "Completed", dead: "Dead", cancelled: "Cancelled" }[status as string];
  return {
    state: status,
    title: title ?? status,
    atMs: endMs,
    before: waitText(endMs - freeSinceMs),
    lines: [...entryOf(reason), `${formatSpan(endMs - Date.parse(task.createdAt))} in total`],
  };
}

function entryOf(reason: ReasonJson | undefined): readonly string[] {
  const { index, term = null } = reason ?? {};
  return index === undefined ? [] : [entryText({ index, term })];
}

function entryText({ index, term }: { readonly index: number; readonly term: number | null }) {
  return `${term === null ? "" : `term ${term}, `}index ${formatNumber(index)}`;
}

function fenceText(fence: number | null, term: number | null | undefined): string {
  const inTerm = term === null || term === undefined ? "" : `, term ${term}`;
  return fence === null ? "no fence yet" : `fence ${formatNumber(fence)}${inTerm}`;
}

function waitText(ms: number): string | null {
  return ms < MIN_WAIT_MS ? null : `waited ${formatSpan(ms)}`;
}

function firstLine(error: string | null): readonly string[] {
  const [line = ""] = error?.split("\n", 1) ?? [];
  return line === "" ? [] : [line.slice(0, MAX_LINE)];
}

// Renders the history from left to right, or from top to bottom on narrow screens.

export function Story({ chapters }: { readonly chapters: readonly Chapter[] }) {
  return (
    <ol class="tale" aria-label="Task history">
      {chapters.map(({ state, title, atMs, before, lines }, at) => (
        <li key={at}>
          <p class="before">{before}</p>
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
export function sentence({ message }: Pick<ReasonJson, "message">): string {
  const text = message.trim();
  // Node IDs stay lowercase, even at the start of a sentence.
  const first = /^n\d/.test(text) ? text.slice(0, 1) : text.slice(0, 1).toUpperCase();
  return `${first}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}
