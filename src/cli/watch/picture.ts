// Renders the full-screen view of the mesh: nodes, logs, queues and recent events. It is pure.
import { paint, status, visibleLength, wrapped } from "../terminal/output.js";
import { table, withPictures, clockTime, spanText } from "../terminal/table.js";
import { sparkline } from "../terminal/progress.js";
import { LEGEND, meshLines } from "./mesh-lines.js";
import type { MeshFrame, MeshHappening } from "./mesh-sight.js";
import type { Outage } from "./overview-feed.js";
import type { Course, QueueSight } from "./queue-feed.js";

export interface Sight {
  readonly frame: MeshFrame | undefined;
  /** Oldest first. */
  readonly happenings: readonly MeshHappening[];
  readonly outage: Outage | undefined;
  readonly queues: readonly QueueSight[];
  readonly course: Course;
}

export interface Room {
  readonly columns: number;
  readonly rows: number;
}

/** Minimum rows for the events, including the blank line and title. */
const LEAST_TOLD = 3;
/** Rows around the nodes: a blank line, the header, Redis and the legend. */
const AROUND_NODES = 4;
/** Rows around the queues: a blank line, the header and the count of omitted queues. */
const AROUND_QUEUES = 3;
const MAX_QUEUES = 6;
const SPARKS = 30;
const LEAST_SPARKS = 12;
const TIME_COLUMNS = "12:00:00  ".length;

/** Returns lines that fit within `room`. */
export function picture(sight: Sight, room: Room, nowMs: number): string[] {
  const { frame, outage } = sight;
  const warning = outage === undefined ? [] : outageLines(outage, frame, room.columns, nowMs);
  if (frame === undefined) {
    return [...warning, ...(outage === undefined ? ["connecting to the gateway …"] : [])];
  }
  const head = [...warning, ...headLines(frame, sight.course, room.columns)];
  const left = room.rows - head.length - LEAST_TOLD - AROUND_NODES;
  const queueCount = Math.min(MAX_QUEUES, Math.max(1, left - frame.nodes.length - AROUND_QUEUES));
  const queues = queueLines(sight.queues, queueCount, room.columns);
  const nodeRows = Math.max(2, left - queues.length);
  // Reserve a row for the count of omitted nodes.
  const nodeCount = frame.nodes.length <= nodeRows ? nodeRows : nodeRows - 1;
  const nodes = meshLines(frame, nodeCount, room.columns);
  const above = [...head, "", ...nodes, paint("dim", LEGEND), ...queues];
  const told = storyLines(sight.happenings, room.rows - above.length - 2, room.columns);
  return [...above, "", ...told].slice(0, room.rows);
}

/** The warning that the view is stale. */
export function outageLines(
  { sinceMs, reason }: Outage,
  frame: MeshFrame | undefined,
  columns: number,
  nowMs: number,
): string[] {
  const old = `This view is ${spanText(nowMs - sinceMs)} old: `;
  const line = `${frame === undefined ? "" : old}${reason}`;
  return wrapped(line, columns).map((part) => paint(["bold", "red"], part));
}

/** Health, leader and rates, with the reasons for any degradation. */
export function headLines(frame: MeshFrame, course: Course, columns: number): string[] {
  const { mesh, health, term, leaderId, rates } = frame;
  const leads = leaderId === null ? paint("red", "no leader") : `${leaderId} leads`;
  const standing = `${paint("bold", mesh)}  ${status(health.status)}  term ${term}, ${leads}`;
  const clock = paint("dim", clockTime(frame.atMs));
  const gap = Math.max(2, columns - visibleLength(standing) - visibleLength(clock));
  const reasons = health.reasons.flatMap(({ message }) => wrapped(message, columns));
  const { submittedPerSecond, completedPerSecond, failedPerSecond, entriesPerSecond } = rates;
  const figures = [
    `${submittedPerSecond} submitted`,
    `${completedPerSecond} completed`,
    ...(failedPerSecond > 0 ? [paint("red", `${failedPerSecond} failed`)] : []),
    `${entriesPerSecond} entries per second`,
  ].join(", ");
  const sparks = Math.min(SPARKS, columns - visibleLength(figures) - 2);
  const graph = paint("cyan", sparkline(lastOf(course, Math.max(0, sparks))));
  return [
    `${standing}${" ".repeat(gap)}${clock}`,
    ...reasons.map((reason) => paint("yellow", reason)),
    `${figures}  ${graph}`.trimEnd(),
  ];
}

function queueLines(queues: readonly QueueSight[], count: number, columns: number): string[] {
  if (queues.length === 0) return [];
  const head = [
    { title: "QUEUE", min: 8 },
    "STATE",
    "WAITING",
    "RUNNING",
    { title: "SCHEDULED", narrow: { title: "LATER" } },
    "DEAD",
    "DONE/S",
  ];
  const shown = queues.slice(0, count);
  const rows = shown.map(({ name, paused, counts, course }) => [
    name,
    paused ? "paused" : "open",
    ...[counts?.pending, counts?.running, counts?.scheduled, counts?.dead].map(
      (value) => value?.toLocaleString("en") ?? "?",
    ),
    String(Math.round((course.at(-1) ?? 0) * 10) / 10),
  ]);
  const lines = table(head, rows, columns - LEAST_SPARKS);
  const more = queues.length - rows.length;
  return [
    "",
    ...withPictures(lines, { columns, most: SPARKS }, (cells) => [
      paint("dim", "LAST 5 MINUTES".slice(0, cells)),
      ...shown.map(({ course }) => paint("cyan", sparkline(lastOf(course, cells)))),
    ]),
    ...(more > 0 ? [paint("dim", `and ${more} more queues`)] : []),
  ];
}

function lastOf(course: Course, count: number): Course {
  return count === 0 ? [] : course.slice(-count);
}

/** As many events as fit, newest first. */
function storyLines(happenings: readonly MeshHappening[], rows: number, columns: number): string[] {
  const lines: string[] = [];
  for (const happening of happenings.toReversed()) {
    const told = happeningLines(happening, columns);
    if (lines.length + told.length > rows) break;
    lines.push(...told);
  }
  const title = lines.length === 0 ? "no events in the last ten minutes" : "RECENT EVENTS";
  return [paint("dim", title), ...lines];
}

/** Formats an event with its time, wrapping long text. */
export function happeningLines({ atMs, text }: MeshHappening, columns: number): string[] {
  const [first = "", ...others] = wrapped(text, columns - TIME_COLUMNS);
  const time = paint("dim", clockTime(atMs));
  return [`${time}  ${first}`, ...others.map((line) => `${" ".repeat(TIME_COLUMNS)}${line}`)];
}
