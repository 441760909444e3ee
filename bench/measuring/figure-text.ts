// How figures are written for people.
import type { Spread } from "./statistics.js";

/** The median, and the range where there was more than one value; a dash for none. */
export function spreadText({ median, min, max }: Spread, text: (value: number) => string): string {
  if (Number.isNaN(median)) return "–";
  return min === max ? text(median) : `${text(median)} (${text(min)}–${text(max)})`;
}

/** Three digits are all that a measurement is good for. */
export function amountText(value: number): string {
  if (value >= 100 || Number.isInteger(value)) return Math.round(value).toLocaleString("en");
  return value >= 10 ? value.toFixed(1) : value.toFixed(2);
}

export function ratioText(value: number): string {
  return value.toFixed(2);
}
