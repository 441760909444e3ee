// Formats tables. They fit the terminal's width, and are as wide as their content in a pipe.
import { cut, outputWidth, padded, paint, visibleLength } from "./output.js";

/** Returns the replacement text for a cell. */
type CellText = (cell: string) => string;

export interface Column {
  readonly title: string;
  /** Replaces the title and cells if the table is too wide. */
  readonly narrow?: { readonly title: string; readonly cell?: CellText };
  /** If the table is still too wide, cells are truncated to no less than this. Only for uncoloured cells. */
  readonly min?: number;
  /** Dropped as a last resort, rightmost first. The JSON output still has the field. */
  readonly isOptional?: boolean;
}

interface Strip {
  readonly column: Column;
  readonly title: string;
  readonly cells: readonly string[];
}

const GAP = "  ";

/**
 * Formats a table with a dim header. Each column is as wide as its widest cell.
 *
 * @param width available columns; defaults to those of standard output, or unlimited in a pipe
 */
export function table(
  head: readonly (string | Column)[],
  rows: readonly (readonly string[])[],
  width = outputWidth(),
): string[] {
  const columns = head.map((one) => (typeof one === "string" ? { title: one } : one));
  const strips = fitted(
    columns.map((column, at) => ({
      column,
      title: column.title,
      // Keep each cell on one line.
      cells: rows.map((row) => (row[at] ?? "").replaceAll(/[\n\t]+/g, " ")),
    })),
    width,
  );
  const widths = strips.map(widthOf);
  const line = (cells: readonly string[]): string =>
    cells
      .map((cell, at) => padded(cell, widths[at] ?? 0))
      .join(GAP)
      .trimEnd();
  return [
    paint("dim", line(strips.map(({ title }) => title))),
    ...rows.map((_, row) => line(strips.map(({ cells }) => cells[row] ?? ""))),
  ];
}

/**
 * Appends a column of graphics that fills the remaining width.
 *
 * @param draw returns a graphic of the given width for the header and each row
 */
export function withPictures(
  lines: readonly string[],
  room: { readonly columns: number; readonly most: number },
  draw: (columns: number) => readonly string[],
): string[] {
  const width = Math.max(0, ...lines.map(visibleLength));
  const pictures = draw(Math.max(0, Math.min(room.most, room.columns - width - GAP.length)));
  return lines.map((line, at) => `${padded(line, width)}${GAP}${pictures[at] ?? ""}`.trimEnd());
}

function fitted(strips: readonly Strip[], width: number): readonly Strip[] {
  if (totalOf(strips) <= width) return strips;
  let shown = strips.map(narrowed);
  for (;;) {
    const excess = totalOf(shown) - width;
    if (excess <= 0) return shown;
    const widest = shown.reduce((most, strip) => (spareOf(strip) > spareOf(most) ? strip : most));
    const last = shown.findLast(({ column }) => column.isOptional);
    if (spareOf(widest) > 0) {
      const room = widthOf(widest) - 1;
      shown = shown.map((strip) => (strip === widest ? cutTo(strip, room) : strip));
    } else if (last !== undefined) shown = shown.filter((strip) => strip !== last);
    else return shown;
  }
}

function narrowed(strip: Strip): Strip {
  const { narrow } = strip.column;
  if (narrow === undefined) return strip;
  const cells = narrow.cell === undefined ? strip.cells : textsOf(strip.cells, narrow.cell);
  return { ...strip, title: narrow.title, cells };
}

function cutTo(strip: Strip, room: number): Strip {
  return {
    ...strip,
    title: cut(strip.title, room),
    cells: strip.cells.map((one) => cut(one, room)),
  };
}

/** How many characters can be cut from the column's width. */
function spareOf(strip: Strip): number {
  const { min } = strip.column;
  return min === undefined ? 0 : Math.max(0, widthOf(strip) - min);
}

function widthOf({ title, cells }: Strip): number {
  return Math.max(visibleLength(title), ...cells.map(visibleLength));
}

function totalOf(strips: readonly Strip[]): number {
  return strips.reduce((sum, strip) => sum + widthOf(strip), GAP.length * (strips.length - 1));
}

function textsOf(cells: readonly string[], textOf: CellText): readonly string[] {
  return cells.map((cell) => textOf(cell));
}

// Compact time formats for terminal tables. The JSON output has the full values.

const UNITS: readonly (readonly [number, string])[] = [
  [86_400_000, "d"],
  [3_600_000, "h"],
  [60_000, "m"],
];

/** Formats an ISO 8601 time relative to now: `5s`, `3m`, `in 2h`. Empty if there is no time. */
export function relativeTime(iso: string, nowMs = Date.now()): string {
  const ms = nowMs - Date.parse(iso);
  if (Number.isNaN(ms)) return "";
  return ms < 0 ? `in ${spanText(-ms)}` : spanText(ms);
}

/** The time of day of an ISO 8601 time: `12:00:00`. Empty if there is no time. */
export function timeOfDay(iso: string): string {
  return iso.slice(11, 19);
}

/** Formats a duration in its largest unit: `59s`, `3m`, `2h`, `4d`. */
export function spanText(ms: number): string {
  const [unitMs, unit] = UNITS.find(([size]) => ms >= size) ?? [1_000, "s"];
  return `${Math.floor(ms / unitMs)}${unit}`;
}

/** The local time of day: `12:00:00`. */
export function clockTime(atMs: number): string {
  const at = new Date(atMs);
  const parts = [at.getHours(), at.getMinutes(), at.getSeconds()];
  return parts.map((part) => String(part).padStart(2, "0")).join(":");
}
