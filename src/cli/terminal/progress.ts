// A one-line progress indicator for slow operations. It appears only on a terminal.
import type { ProgressState } from "../../tooling/format.js";
import { LiveLines } from "./live-lines.js";
import { paint } from "./output.js";

/** Operations that finish sooner show no progress. */
const SHOW_AFTER_MS = 700;
const REDRAW_MS = 200;
const BAR_CELLS = 24;

/** Formats the text, with a bar if the total is known. */
export function formatProgress(
  { text, done = 0, total = 0 }: ProgressState,
  out: NodeJS.WriteStream,
) {
  if (total === 0) return text;
  const shown = Math.min(done, total).toLocaleString("en");
  const filled = Math.round(Math.min(1, Math.max(0, done / total)) * BAR_CELLS);
  const rest = "░".repeat(BAR_CELLS - filled);
  const bar = paint("cyan", "█".repeat(filled), out) + paint("dim", rest, out);
  return `${bar} ${shown}/${total.toLocaleString("en")} ${text}`;
}

export class Progress {
  // Standard output is reserved for the command's result.
  readonly #out = process.stderr;
  readonly #lines = new LiveLines(this.#out);
  readonly #startedMs = performance.now();
  readonly #getState: () => ProgressState;
  readonly #timer: NodeJS.Timeout | undefined;

  /** @param getState returns the current progress; called for every redraw */
  constructor(getState: () => ProgressState) {
    this.#getState = getState;
    if (this.#lines.isEnabled) this.#timer = setInterval(() => this.#draw(), REDRAW_MS).unref();
  }

  /** Removes the indicator permanently. */
  end(): void {
    clearInterval(this.#timer);
    this.#lines.clear();
  }

  #draw(): void {
    const elapsedMs = performance.now() - this.#startedMs;
    if (elapsedMs < SHOW_AFTER_MS) return;
    const seconds = paint("dim", `${Math.floor(elapsedMs / 1_000)} s`, this.#out);
    this.#lines.draw([`${formatProgress(this.#getState(), this.#out)}  ${seconds}`]);
  }
}

/**
 * Shows progress while `work` runs.
 *
 * @param state a description of the work, or a function that returns the current progress
 */
export async function withProgress<T>(
  state: string | (() => ProgressState),
  work: () => Promise<T>,
): Promise<T> {
  const progress = new Progress(typeof state === "string" ? () => ({ text: state }) : state);
  try {
    return await work();
  } finally {
    progress.end();
  }
}

const SPARKS = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"] as const;

/** One character per value, scaled to the highest value. A null becomes a blank. */
export function sparkline(values: readonly (number | null)[]): string {
  const highest = Math.max(0, ...values.map((value) => value ?? 0));
  return values
    .map((value) => {
      if (value === null) return " ";
      // Round up, so that small values differ from zero.
      const height = value === 0 ? 0 : Math.ceil((value / highest) * (SPARKS.length - 1));
      return SPARKS[height] ?? "█";
    })
    .join("");
}
