// The steps of a scenario: what comes next and why; and with --pause the time to look around before it does.
import { once } from "node:events";
import { exitCode, ExitError } from "../exit.js";
import { pairs, paint } from "../terminal/output.js";
import { onWayOut } from "../terminal/way-out.js";
import type { Narration } from "./narration.js";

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
