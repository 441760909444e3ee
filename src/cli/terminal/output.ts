// Output helpers for commands: lines, aligned pairs, JSON, and colour on terminals.
import { styleText } from "node:util";
import stringWidth from "fast-string-width";
import { wrapAnsi } from "fast-wrap-ansi";

type Style = Parameters<typeof styleText>[0];

const MAX_INDENTED_LENGTH = 1_048_576;
const GAP = "  ";
const NO_BREAK_SPACE = "\u00a0";

/** Whether `out` is a terminal with cursor control: not a pipe, and not TERM=dumb. */
export function isScreen(out: NodeJS.WriteStream): boolean {
  return out.isTTY && process.env["TERM"] !== "dumb";
}

/** The terminal's size, or 80 by 24 if it reports none. */
export function screenSize({ columns, rows }: NodeJS.WriteStream): {
  readonly columns: number;
  readonly rows: number;
} {
  return { columns: columns > 0 ? columns : 80, rows: rows > 0 ? rows : 24 };
}

/**
 * Applies `style` to `text` if colour is on.
 * @param out the stream that the text will be written to
 */
export function paint(
  style: Style,
  text: string,
  out: NodeJS.WriteStream = process.stdout,
): string {
  // A pipe gets no colours, even with FORCE_COLOR.
  return out.isTTY ? styleText(style, text, { stream: out }) : text;
}

const clearCallbacks = new Set<() => void>();

/**
 * Registers `clear` to erase live output before each line is printed.
 * @returns a function that unregisters it
 */
export function beforeEachLine(clear: () => void): () => void {
  clearCallbacks.add(clear);
  return () => void clearCallbacks.delete(clear);
}

export function print(line = ""): void {
  for (const clear of clearCallbacks) clear();
  process.stdout.write(`${line}\n`);
}

export function printError(line: string): void {
  for (const clear of clearCallbacks) clear();
  process.stderr.write(`${line}\n`);
}

/** Indentation can make nested data hundreds of times longer, so a long value has none. */
export function printJson(value: unknown): void {
  const compact = JSON.stringify(value);
  print(compact.length > MAX_INDENTED_LENGTH ? compact : JSON.stringify(value, undefined, 2));
}

export function printLines(lines: readonly string[]): void {
  for (const line of lines) print(line);
}

/** Prints a command's result: as JSON with `--json`, and otherwise as the lines of `format`. */
export function printOutput(
  { json }: { readonly json?: boolean },
  result: unknown,
  format: () => readonly string[],
): void {
  if (json === true) printJson(result);
  else printLines(format());
}

/** The terminal's width. In a pipe it is unlimited, unless COLUMNS is set. */
export function outputWidth(): number {
  const { isTTY, columns: terminalColumns } = process.stdout;
  const columns = isTTY ? terminalColumns : Number(process.env["COLUMNS"] ?? "");
  return Number.isInteger(columns) && columns > 0 ? columns : Number.POSITIVE_INFINITY;
}

/** Formats aligned name and value pairs. On a terminal, long values wrap within their column. */
export function formatPairs(
  rows: readonly (readonly [string, string])[],
  outerWidth = outputWidth(),
): string[] {
  const width = Math.max(0, ...rows.map(([name]) => visibleLength(name)));
  const maxWidth = outerWidth - width - GAP.length;
  return rows.flatMap(([name, value]) =>
    wrapText(value, maxWidth).map(
      (line, at) => `${paint("dim", padToWidth(at === 0 ? name : "", width))}${GAP}${line}`,
    ),
  );
}

/** A task's data or result can have millions of characters. */
const MAX_MEASURED_LENGTH = 10_000;

/** Wraps at spaces to at most `maxWidth` columns. A longer word is not broken, and neither is a very long text. */
export function wrapText(text: string, maxWidth: number): string[] {
  if (text.length > MAX_MEASURED_LENGTH || visibleLength(text) <= maxWidth) return [text];
  return wrapAnsi(text, maxWidth).split("\n");
}

/** Truncates a line to `columns`, preserving its colours. */
export function clipLine(line: string, columns: number): string {
  if (columns < 1) return "";
  // As one word, the line breaks at the last column instead of at a space.
  const word = line.slice(0, MAX_MEASURED_LENGTH).replaceAll(" ", NO_BREAK_SPACE);
  const [first = ""] = wrapAnsi(word, columns, { hard: true, trim: false }).split("\n", 1);
  return first.replaceAll(NO_BREAK_SPACE, " ");
}

/** Collapses `text` to one line and truncates it to `length` columns with an ellipsis. */
export function truncate(text: string, length: number): string {
  const line = text.replaceAll(/\s+/g, " ");
  const fits = line.length <= MAX_MEASURED_LENGTH && visibleLength(line) <= length;
  return fits ? line : `${clipLine(line, length - 1)}…`;
}

const STATUS_STYLE: Readonly<Record<string, Style>> = {
  completed: "green",
  healthy: "green",
  leader: "green",
  running: "cyan",
  pending: "yellow",
  scheduled: "yellow",
  degraded: "yellow",
  failed: "red",
  dead: "red",
  unhealthy: "red",
  cancelled: "dim",
};

/** A status word in its colour. */
export function paintStatus(word: string, out: NodeJS.WriteStream = process.stdout): string {
  const style = STATUS_STYLE[word];
  return style === undefined ? word : paint(style, word, out);
}

/** The display width of a text, in terminal columns. */
export function visibleLength(text: string): number {
  return stringWidth(text);
}

/** `text` followed by enough spaces to fill `columns`. */
export function padToWidth(text: string, columns: number): string {
  return text + " ".repeat(Math.max(0, columns - visibleLength(text)));
}

/** Prints the cursor of the next page, if there is one. */
export function printNextCursor(nextCursor: string): void {
  if (nextCursor !== "") print(paint("dim", `more: --cursor ${nextCursor}`));
}
