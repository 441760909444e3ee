// Pictures made of characters: how full something is, and how it went.
import { paint } from "./output.js";

const SPARKS = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"] as const;

/** How much of it is done, in so many cells. */
export function shareBar(
  share: number,
  cells: number,
  out: NodeJS.WriteStream = process.stdout,
): string {
  const filled = Math.round(Math.min(1, Math.max(0, share)) * cells);
  const rest = "░".repeat(cells - filled);
  return paint("cyan", "█".repeat(filled), out) + paint("dim", rest, out);
}

/** A character for each value, as high as it is beside the highest; a blank where nothing is known. */
export function sparkline(values: readonly (number | null)[]): string {
  const highest = Math.max(0, ...values.map((value) => value ?? 0));
  return values
    .map((value) => {
      if (value === null) return " ";
      // Little is still more than nothing.
      const height = value === 0 ? 0 : Math.ceil((value / highest) * (SPARKS.length - 1));
      return SPARKS[height] ?? "█";
    })
    .join("");
}
