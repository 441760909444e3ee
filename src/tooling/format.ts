// Durations, counts and progress, as an operator sees them.
import { shellQuote } from "../contract/presentation.js";

const UNITS: readonly (readonly [number, string])[] = [
  [86_400_000, "d"],
  [3_600_000, "h"],
  [60_000, "m"],
];

/** Formats a duration in its largest unit: `59s`, `3m`, `2h`, `4d`. */
export function formatDuration(ms: number): string {
  const [unitMs, unit] = UNITS.find(([size]) => ms >= size) ?? [1_000, "s"];
  return `${Math.floor(ms / unitMs)}${unit}`;
}

export function pluralize(count: number, noun: string): string {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}

/** Makes text one argument of a shell command, and quotes it only if necessary. */
export function shellWord(text: string): string {
  return /^[\w.:/-]+$/.test(text) ? text : shellQuote(text);
}

export interface ProgressState {
  readonly text: string;
  /** Set if the total is known. */
  readonly done?: number;
  readonly total?: number;
}
