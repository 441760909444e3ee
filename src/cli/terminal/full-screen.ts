// A full-screen view that is redrawn in place. The terminal's previous contents are restored however the
// process exits.
import { clipLine, screenSize } from "./output.js";
import { onProcessExit } from "./exit-hook.js";

// Switches to the alternate screen, hides the cursor and disables line wrapping.
const ENTER = "\u001b[?1049h\u001b[?25l\u001b[?7l\u001b[2J";
const LEAVE = "\u001b[?7h\u001b[?25h\u001b[?1049l";
// Synchronized output: the terminal shows everything between these in one update. Terminals without support
// ignore them.
const BEGIN_UPDATE = "\u001b[?2026h";
const END_UPDATE = "\u001b[?2026l";
const CLEAR_REST = "\u001b[K";

const CTRL_C = "\u0003";
const CTRL_Z = "\u001a";
const RESUME_FALLBACK_MS = 200;

export interface ScreenOptions {
  /** Called when the terminal is resized or needs a full redraw. */
  readonly onResize: () => void;
  /** Called when the user presses q or Ctrl+C. */
  readonly onQuit: () => void;
}

export class FullScreen {
  readonly #out = process.stdout;
  readonly #options: ScreenOptions;
  #shown: readonly string[] = [];
  /** Whether the process is suspended and the shell has the terminal. */
  #isSuspended = false;
  #unregister: (() => void) | undefined;

  constructor(options: ScreenOptions) {
    this.#options = options;
  }

  get size(): ReturnType<typeof screenSize> {
    return screenSize(this.#out);
  }

  open(): void {
    this.#unregister = onProcessExit(() => this.#restore());
    this.#enter();
    this.#out.on("resize", this.#redraw);
    process.on("SIGCONT", this.#onContinue);
  }

  /** Draws the lines, writing only those that changed. */
  draw(lines: readonly string[]): void {
    if (this.#isSuspended) return;
    const { columns, rows } = this.size;
    const next = lines.slice(0, rows).map((line) => clipLine(line, columns));
    const height = Math.max(next.length, this.#shown.length);
    let changes = "";
    for (let row = 0; row < height; row += 1) {
      const line = next[row] ?? "";
      if (line !== this.#shown[row]) changes += `\u001b[${row + 1};1H${line}${CLEAR_REST}`;
    }
    this.#shown = next;
    if (changes !== "") this.#out.write(`${BEGIN_UPDATE}${changes}${END_UPDATE}`);
  }

  /** Restores the terminal. */
  close(): void {
    if (this.#unregister === undefined) return;
    this.#unregister();
    this.#unregister = undefined;
    this.#out.off("resize", this.#redraw);
    process.off("SIGCONT", this.#onContinue);
    process.stdin.off("data", this.#onKey).pause();
    this.#restore();
  }

  #enter(): void {
    this.#out.write(ENTER);
    this.#shown = [];
    if (!process.stdin.isTTY) return;
    process.stdin.setRawMode(true).setEncoding("utf8");
    process.stdin.off("data", this.#onKey).on("data", this.#onKey).resume();
  }

  #restore(): void {
    if (process.stdin.isTTY) process.stdin.setRawMode(false);
    this.#out.write(LEAVE);
  }

  readonly #onKey = (keys: string): void => {
    if (keys.includes("q") || keys.includes(CTRL_C)) this.#options.onQuit();
    else if (keys.includes(CTRL_Z)) {
      // Signal the whole process group, as the terminal would.
      this.#restore();
      this.#isSuspended = true;
      process.kill(0, "SIGTSTP");
      // In a container there may be no shell, in which case the process is not suspended.
      setTimeout(this.#onContinue, RESUME_FALLBACK_MS).unref();
    }
  };

  readonly #onContinue = (): void => {
    if (this.#unregister === undefined) return;
    this.#isSuspended = false;
    this.#enter();
    this.#options.onResize();
  };

  readonly #redraw = (): void => {
    this.#shown = [];
    this.#out.write("\u001b[2J");
    this.#options.onResize();
  };
}
