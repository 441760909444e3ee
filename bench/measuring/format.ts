// Formats measurements for display.
import type { Spread } from "./statistics.js";

/** Formats the median, with the range if the values differ. Returns a dash if there are no values. */
export function formatSpread(
  { median, min, max }: Spread,
  format: (value: number) => string,
): string {
  if (Number.isNaN(median)) return "–";
  return min === max ? format(median) : `${format(median)} (${format(min)}–${format(max)})`;
}

/** Measurements are accurate to about three digits. */
export function formatAmount(value: number): string {
  if (value >= 100 || Number.isInteger(value)) return Math.round(value).toLocaleString("en");
  return value >= 10 ? value.toFixed(1) : value.toFixed(2);
}

export function formatRatio(value: number): string {
  return value.toFixed(2);
}
