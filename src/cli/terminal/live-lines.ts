// Lines below a command's output that are redrawn in place. They appear only on a terminal, because a pipe
// cannot be rewritten.
import { beforeEachLine, clipLine, isScreen, screenSize } from "./output.js";
import { onProcessExit } from "./exit-hook.js";

const CLEAR_LINE = "\u001b[K";
const CLEAR_BELOW = "\u001b[J";

export class LiveLines {
  readonly #out: NodeJS.WriteStream;
  /** Set while lines are shown. */
  #unregister: (() => void) | undefined;

  constructor(out: NodeJS.WriteStream) {
    this.#out = out;
  }

  /** Whether the output is a terminal that can show live lines. */
  get isEnabled(): boolean {
    return isScreen(this.#out);
  }

  /** Replaces the previous lines with these. */
  draw(lines: readonly string[]): void {
    if (!this.isEnabled || lines.length === 0) return;
    this.#unregister ??= this.#registerCleanup();
    // Clip the lines so that they neither wrap nor scroll out of place.
    const { columns, rows } = screenSize(this.#out);
    const shown = lines.slice(0, Math.max(1, rows - 1)).map((line) => clipLine(line, columns - 1));
    // Move the cursor back to the first line, so that other output overwrites them.
    const cursorUp = shown.length > 1 ? `\u001b[${shown.length - 1}A` : "";
    // Overwrite instead of clearing first, to avoid flicker.
    this.#out.write(`\r${shown.join(`${CLEAR_LINE}\n`)}${CLEAR_BELOW}${cursorUp}\r`);
  }

  /** Erases the lines, so that the next output takes their place. */
  clear(): void {
    if (this.#unregister === undefined) return;
    this.#unregister();
    this.#unregister = undefined;
    this.#erase();
  }

  #registerCleanup(): () => void {
    const unregisterExit = onProcessExit(() => this.#erase());
    const unregisterLine = beforeEachLine(() => this.clear());
    return () => {
      unregisterExit();
      unregisterLine();
    };
  }

  #erase(): void {
    this.#out.write(`\r${CLEAR_BELOW}`);
  }
}
