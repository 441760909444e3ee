// Announces and explains each step of a scenario. With --pause, it waits so that the user can inspect the mesh.
import { once } from "node:events";
import { usageError } from "../../tooling/exit.js";
import { LiveLines } from "../terminal/live-lines.js";
import { formatPairs, paint } from "../terminal/output.js";
import { formatProgress } from "../terminal/progress.js";
import { onProcessExit } from "../terminal/exit-hook.js";

/** The addresses for inspecting a scenario's mesh. */
export interface Addresses {
  readonly gateway: string;
  /** redis://host:port */
  readonly redis: string;
  /** Set if the mesh requires TLS and a token. */
  readonly secured?: { readonly token: string; readonly ca: string } | undefined;
}

/** What the user should inspect at a step. */
export interface InspectionHint {
  /** A gateway path. Default: /workers. */
  readonly path?: string;
  /** A redis-cli command. Default: list the live nodes. */
  readonly redis?: string;
}

const CTRL_C = "\u0003";

export class Steps {
  readonly #narration: Narration;
  readonly #addresses: () => Addresses;
  readonly #signal: AbortSignal;
  readonly isPausing: boolean;

  /** @throws ExitError if pausing is requested without a terminal */
  constructor(
    isPausing: boolean,
    narration: Narration,
    addresses: () => Addresses,
    signal: AbortSignal,
  ) {
    if (isPausing && !process.stdin.isTTY) {
      throw usageError("--pause waits for Enter: it needs a terminal");
    }
    this.isPausing = isPausing;
    this.#narration = narration;
    this.#addresses = addresses;
    this.#signal = signal;
  }

  /**
   * Announces the next step. With --pause, waits so that the user can inspect the state before it.
   *
   * @param summary such as "kill -9 n2, which runs 7 of them"
   * @param explanation what the step demonstrates
   */
  async next(summary: string, explanation: string, hint?: InspectionHint): Promise<void> {
    await this.report(this.isPausing ? `next: ${summary}` : summary, explanation, hint);
  }

  /** Reports what has happened. With --pause, waits so that the user can inspect it. */
  async report(summary: string, explanation: string, hint: InspectionHint = {}): Promise<void> {
    this.#narration.announce(summary);
    this.#narration.explain(explanation);
    if (!this.isPausing) return;
    const { gateway, redis, secured } = this.#addresses();
    const { path = "/workers", redis: command = "smembers workers:active" } = hint;
    const authOptions = secured
      ? `--cacert ${secured.ca} -H 'authorization: Bearer ${secured.token}' `
      : "";
    const rows = [
      ["browser", gateway],
      ["curl", `curl -s ${authOptions}'${gateway}${path}'`],
      ["redis-cli", `redis-cli -u ${redis} ${command}`],
    ] as const;
    for (const line of formatPairs(rows)) this.#narration.explain(line);
    this.#narration.explain(paint("bold", "Press Enter to continue or Ctrl+C to exit"));
    await this.#waitForEnter();
  }

  async #waitForEnter(): Promise<void> {
    const { stdin } = process;
    // Raw mode stops the terminal from echoing keys into the live view.
    const restore = (): void => void stdin.setRawMode(false);
    const unregister = onProcessExit(restore);
    stdin.setRawMode(true).setEncoding("utf8").resume();
    try {
      for (;;) {
        const [keys] = (await once(stdin, "data", { signal: this.#signal })) as [string];
        if (keys.includes(CTRL_C)) process.kill(process.pid, "SIGINT");
        if (/[\r\n]/.test(keys)) return;
      }
    } finally {
      stdin.pause();
      restore();
      unregister();
    }
  }
}

// The narration is one timestamped line per event. On a terminal, a live view of the nodes and task progress
// follows it.

const TIME_WIDTH = 6;
const REDRAW_MS = 200;
/** Aligns with an event's text, after its timestamp. */
const INDENT = " ".repeat(TIME_WIDTH + 4);

/** Prints a scenario's narration. */
export class Narration {
  readonly #out: NodeJS.WriteStream;
  readonly #startedMs = performance.now();
  readonly #live: LiveLines;
  #render: () => readonly string[] = () => [];
  #progress: string | undefined;
  #timer: NodeJS.Timeout | undefined;

  /** @param out standard output, or standard error if standard output is reserved for the results */
  constructor(out: NodeJS.WriteStream) {
    this.#out = out;
    this.#live = new LiveLines(out);
  }

  /** Prints a line without a timestamp. */
  printLine(text = ""): void {
    this.#progress = undefined;
    this.#live.clear();
    this.#out.write(`${text}\n`);
    this.#draw();
  }

  /** Prints a timestamped event. */
  announce(text: string): void {
    const seconds = ((performance.now() - this.#startedMs) / 1_000).toFixed(2).padStart(TIME_WIDTH);
    this.printLine(`${paint("dim", `${seconds} s`, this.#out)}  ${text}`);
  }

  /** Prints details of the previous event. */
  explain(text: string): void {
    this.printLine(`${INDENT}${paint("dim", text, this.#out)}`);
  }

  /** Shows a live view below the narration, on a terminal only. `render` is called for every redraw. */
  showLiveView(render: (out: NodeJS.WriteStream) => readonly string[]): void {
    this.#render = () => render(this.#out);
    if (this.#live.isEnabled) this.#timer ??= setInterval(() => this.#draw(), REDRAW_MS).unref();
  }

  /** Shows progress below the live view, until the next line or call. */
  showProgress(done: number, total: number, text: string): void {
    this.#progress = formatProgress({ text, done, total }, this.#out);
    this.#draw();
  }

  /** Permanently removes the live view and the progress line. */
  endLiveView(): void {
    clearInterval(this.#timer);
    this.#render = () => [];
    this.#progress = undefined;
    this.#live.clear();
  }

  #draw(): void {
    const lines = [...this.#render(), ...(this.#progress === undefined ? [] : [this.#progress])];
    this.#live.draw(lines.map((line) => `${INDENT}${line}`));
  }
}
