// How a scenario tells what happens: a line with its time for each event, and on a terminal below them a picture
// that changes in its place: who runs what, and how far the tasks are.
import { paint } from "../terminal/output.js";
import { LiveLines } from "../terminal/live-lines.js";
import { standingLine } from "../terminal/progress.js";

const TIME_WIDTH = 6;
const REDRAW_MS = 200;
/** Under the words of an event, beside its time. */
const INDENT = " ".repeat(TIME_WIDTH + 4);

/** Where a scenario tells its story. */
export class Narration {
  readonly #out: NodeJS.WriteStream;
  readonly #startedMs = performance.now();
  readonly #live: LiveLines;
  #picture: () => readonly string[] = () => [];
  #progress: string | undefined;
  #timer: NodeJS.Timeout | undefined;

  /** @param out standard output; standard error where standard output is for the figures alone */
  constructor(out: NodeJS.WriteStream) {
    this.#out = out;
    this.#live = new LiveLines(out);
  }

  /** Milliseconds since the story began. */
  get elapsedMs(): number {
    return performance.now() - this.#startedMs;
  }

  /** A line without a time. */
  line(text = ""): void {
    this.#progress = undefined;
    this.#live.clear();
    this.#out.write(`${text}\n`);
    this.#draw();
  }

  /** Something that happens now. */
  say(text: string): void {
    const seconds = (this.elapsedMs / 1_000).toFixed(2).padStart(TIME_WIDTH);
    this.line(`${paint("dim", `${seconds} s`, this.#out)}  ${text}`);
  }

  /** More on what was just said. */
  explain(text: string): void {
    this.line(`${INDENT}${paint("dim", text, this.#out)}`);
  }

  /** Shows a picture below the story from now on; asked for again and again, and on a terminal only. */
  show(picture: (out: NodeJS.WriteStream) => readonly string[]): void {
    this.#picture = () => picture(this.#out);
    if (this.#live.isShown) this.#timer ??= setInterval(() => this.#draw(), REDRAW_MS).unref();
  }

  /** How far it is, below the picture, until the next line or the next call. */
  progress(done: number, total: number, text: string): void {
    this.#progress = standingLine({ text, done, total }, this.#out);
    this.#draw();
  }

  /** Takes picture and progress away for good. */
  endPicture(): void {
    clearInterval(this.#timer);
    this.#picture = () => [];
    this.#progress = undefined;
    this.#live.clear();
  }

  #draw(): void {
    const lines = [...this.#picture(), ...(this.#progress === undefined ? [] : [this.#progress])];
    this.#live.draw(lines.map((line) => `${INDENT}${line}`));
  }
}
