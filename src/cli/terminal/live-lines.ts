// Lines at the lower end of what a command prints, drawn again and again in their place. Nowhere but on a
// terminal: in a pipe there is no place to go back to.
import { beforeEachLine, clipped, isScreen, screenSize } from "./output.js";
import { onWayOut } from "./way-out.js";

const CLEAR_LINE = "\u001b[K";
const CLEAR_BELOW = "\u001b[J";

export class LiveLines {
  readonly #out: NodeJS.WriteStream;
  /** Set while lines are shown. */
  #forget: (() => void) | undefined;

  constructor(out: NodeJS.WriteStream) {
    this.#out = out;
  }

  /** Whether anything can be shown. */
  get isShown(): boolean {
    return isScreen(this.#out);
  }

  /** Shows these lines in the place of those before. */
  draw(lines: readonly string[]): void {
    if (!this.isShown || lines.length === 0) return;
    this.#forget ??= this.#appear();
    // One that is broken would be two. More than fit would scroll away from their place.
    const { columns, rows } = screenSize(this.#out);
    const shown = lines.slice(0, Math.max(1, rows - 1)).map((line) => clipped(line, columns - 1));
    // The cursor goes back to where they begin: whatever others print then takes their place.
    const up = shown.length > 1 ? `\u001b[${shown.length - 1}A` : "";
    // What was there is written over, not taken away first: it does not flicker.
    this.#out.write(`\r${shown.join(`${CLEAR_LINE}\n`)}${CLEAR_BELOW}${up}\r`);
  }

  /** Takes them away, so that the next line stands in their place. */
  clear(): void {
    if (this.#forget === undefined) return;
    this.#forget();
    this.#forget = undefined;
    this.#erase();
  }

  #appear(): () => void {
    const forgetEnd = onWayOut(() => this.#erase());
    const forgetLines = beforeEachLine(() => this.clear());
    return () => {
      forgetEnd();
      forgetLines();
    };
  }

  #erase(): void {
    this.#out.write(`\r${CLEAR_BELOW}`);
  }
}
