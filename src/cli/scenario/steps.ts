// The steps of a scenario: what comes next and why; and with --pause the time to look around before it does.
import { once } from "node:events";
import { exitCode, ExitError } from "../exit.js";
import { LiveLines } from "../terminal/live-lines.js";
import { pairs, paint } from "../terminal/output.js";
import { standingLine } from "../terminal/progress.js";
import { onWayOut } from "../terminal/way-out.js";

/** Where the mesh of a scenario can be looked at. */
export interface Addresses {
  readonly gateway: string;
  /** redis://host:port */
  readonly redis: string;
  /** Where it wants to be shown one, and has TLS. */
  readonly secured?: { readonly token: string; readonly ca: string } | undefined;
}

/** What is worth a look at a step. */
export interface Look {
  /** Path of the gateway. Default: /workers. */
  readonly path?: string;
  /** Command of redis-cli. Default: the living nodes. */
  readonly redis?: string;
}

const CTRL_C = "\u0003";

export class Steps {
  readonly #narration: Narration;
  readonly #addresses: () => Addresses;
  readonly #signal: AbortSignal;
  readonly isPausing: boolean;

  /** @throws ExitError where it is to wait for Enter and there is no terminal */
  constructor(
    isPausing: boolean,
    narration: Narration,
    addresses: () => Addresses,
    signal: AbortSignal,
  ) {
    if (isPausing && !process.stdin.isTTY) {
      throw new ExitError("--pause waits for Enter: it needs a terminal", exitCode.usage);
    }
    this.isPausing = isPausing;
    this.#narration = narration;
    this.#addresses = addresses;
    this.#signal = signal;
  }

  /**
   * Says what is done next; with --pause it waits until the user has seen how it is before.
   *
   * @param what "kill -9 n2, which runs 7 of them"
   * @param why what is to be learned from it
   */
  async next(what: string, why: string, look?: Look): Promise<void> {
    await this.#step(this.isPausing ? `next: ${what}` : what, why, look);
  }

  /** Says what has happened; with --pause it waits until the user has had a look at it. */
  async seen(what: string, why: string, look?: Look): Promise<void> {
    await this.#step(what, why, look);
  }

  async #step(what: string, why: string, look: Look = {}): Promise<void> {
    this.#narration.say(what);
    this.#narration.explain(why);
    if (!this.isPausing) return;
    const { gateway, redis, secured } = this.#addresses();
    const { path = "/workers", redis: command = "smembers workers:active" } = look;
    const shown = secured
      ? `--cacert ${secured.ca} -H 'authorization: Bearer ${secured.token}' `
      : "";
    const rows = [
      ["browser", gateway],
      ["curl", `curl -s ${shown}'${gateway}${path}'`],
      ["redis-cli", `redis-cli -u ${redis} ${command}`],
    ] as const;
    for (const line of pairs(rows)) this.#narration.explain(line);
    this.#narration.explain(paint("bold", "Press Enter to continue or Ctrl+C to exit"));
    await this.#enter();
  }

  async #enter(): Promise<void> {
    const { stdin } = process;
    // The terminal would show the key, in the midst of the picture.
    const restore = (): void => void stdin.setRawMode(false);
    const forget = onWayOut(restore);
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
      forget();
    }
  }
}

// How a scenario tells what happens: a line with its time for each event, and on a terminal below them a picture
// that changes in its place: who runs what, and how far the tasks are.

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
