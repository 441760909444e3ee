// How far something is that takes longer than a moment: one line that moves, on a terminal only.
import { LiveLines } from "./live-lines.js";
import { paint } from "./output.js";

/** What is over sooner shows nothing. */
const WAIT_LIMIT_MS = 700;
const REDRAW_MS = 200;
const BAR_CELLS = 24;

export interface Standing {
  readonly text: string;
  /** Where it is known how much there is in all. */
  readonly done?: number;
  readonly total?: number;
}

/** A bar where there is a share, and the words. */
export function standingLine({ text, done = 0, total = 0 }: Standing, out: NodeJS.WriteStream) {
  if (total === 0) return text;
  const shown = Math.min(done, total).toLocaleString("en");
  return `${shareBar(done / total, BAR_CELLS, out)} ${shown}/${total.toLocaleString("en")} ${text}`;
}

export class Progress {
  // What is asked for goes to standard output: this is beside it.
  readonly #out = process.stderr;
  readonly #lines = new LiveLines(this.#out);
  readonly #startedMs = performance.now();
  readonly #look: () => Standing;
  readonly #timer: NodeJS.Timeout | undefined;

  /** @param look how far it is now; asked again and again */
  constructor(look: () => Standing) {
    this.#look = look;
    if (this.#lines.isShown) this.#timer = setInterval(() => this.#draw(), REDRAW_MS).unref();
  }

  /** Takes it away for good. */
  end(): void {
    clearInterval(this.#timer);
    this.#lines.clear();
  }

  #draw(): void {
    const passedMs = performance.now() - this.#startedMs;
    if (passedMs < WAIT_LIMIT_MS) return;
    const seconds = paint("dim", `${Math.floor(passedMs / 1_000)} s`, this.#out);
    this.#lines.draw([`${standingLine(this.#look(), this.#out)}  ${seconds}`]);
  }
}

/**
 * Shows how far `work` is while it is under way.
 *
 * @param standing what is being done; or how far it is, asked again and again
 */
export async function withProgress<T>(
  standing: string | (() => Standing),
  work: () => Promise<T>,
): Promise<T> {
  const progress = new Progress(
    typeof standing === "string" ? () => ({ text: standing }) : standing,
  );
  try {
    return await work();
  } finally {
    progress.end();
  }
}

// Pictures made of characters: how full something is, and how it went.

const SPARKS = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"] as const;

/** How much of it is done, in so many cells. */
function shareBar(share: number, cells: number, out: NodeJS.WriteStream = process.stdout): string {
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
