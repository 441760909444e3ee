// Runs a program in a pseudo-terminal and exposes its screen. util-linux `script` provides the terminal, and
// xterm's emulator renders it.
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import xterm from "@xterm/headless";
import { waitFor } from "./wait-for.js";

/** Whether util-linux `script` is available. Other versions have different flags. */
export const hasPseudoTerminals = spawnSync("sh", ["-c", "script --version"], {
  encoding: "utf8",
}).stdout.includes("util-linux");

export interface TerminalOptions {
  readonly env: NodeJS.ProcessEnv;
  readonly columns?: number;
  readonly rows?: number;
}

export class PseudoTerminal {
  readonly #screen: xterm.Terminal;
  readonly #child: ChildProcess;
  /** The exit code as a shell reports it: 128 plus the signal number if the program was killed. */
  readonly exited: Promise<number | null>;
  /** All raw output, including escape codes. */
  rawOutput = "";

  constructor(command: readonly string[], { env, columns = 80, rows = 24 }: TerminalOptions) {
    this.#screen = new xterm.Terminal({ cols: columns, rows, allowProposedApi: true });
    const quoted = command.map((word) => `'${word.replaceAll("'", `'\\''`)}'`).join(" ");
    // Prints the pid to signal and the device to resize.
    const line = `stty cols ${columns} rows ${rows}; echo "$$ on $(tty)"; exec ${quoted}`;
    this.#child = spawn("script", ["--quiet", "--return", "--command", line, "/dev/null"], {
      env: { ...env, TERM: env["TERM"] ?? "xterm-256color", SHELL: "/bin/sh" },
      stdio: ["pipe", "pipe", "inherit"],
    });
    this.#child.stdout?.setEncoding("utf8").on("data", (text: string) => {
      this.rawOutput += text;
      this.#screen.write(text);
    });
    this.exited = new Promise((resolve) => {
      // Resolve only after the last output is rendered.
      this.#child.once("close", (code) => this.#screen.write("", () => resolve(code)));
    });
  }

  /** The screen's text, without trailing whitespace. */
  get text(): string {
    const { active } = this.#screen.buffer;
    const lines = Array.from(
      { length: this.#screen.rows },
      (_, row) => active.getLine(active.viewportY + row)?.translateToString(true) ?? "",
    );
    return lines.join("\n").trimEnd();
  }

  /** Whether the alternate screen is active. */
  get isAlternateScreen(): boolean {
    return this.#screen.buffer.active.type === "alternate";
  }

  /** Waits until the screen shows `expected`, and returns the screen's text. */
  waitForText(expected: string | RegExp): Promise<string> {
    return waitFor(`the terminal shows ${String(expected)}`, () => {
      const { text } = this;
      const isShown = typeof expected === "string" ? text.includes(expected) : expected.test(text);
      if (!isShown) throw new Error(text);
      return text;
    });
  }

  /** Presses keys. */
  type(keys: string): void {
    this.#child.stdin?.write(keys);
  }

  /** Resizes the terminal window. */
  async resize(columns: number, rows: number): Promise<void> {
    const { device } = await this.#waitForProgram();
    this.#screen.resize(columns, rows);
    spawnSync("stty", ["-F", device, "cols", String(columns), "rows", String(rows)]);
  }

  /** Sends the program a signal. */
  async signal(name: NodeJS.Signals): Promise<void> {
    const { pid } = await this.#waitForProgram();
    process.kill(pid, name);
  }

  #waitForProgram(): Promise<{ readonly pid: number; readonly device: string }> {
    return waitFor("the program is started", () => this.#program());
  }

  #program(): { readonly pid: number; readonly device: string } | undefined {
    const [, pid, device = ""] = /^(\d+) on (\S+)/.exec(this.rawOutput) ?? [];
    return pid === undefined ? undefined : { pid: Number(pid), device };
  }

  /** Hangs up and waits for the program to exit, because a shell may write its history until then. */
  async close(): Promise<void> {
    if (this.#child.exitCode === null && this.#child.signalCode === null) {
      const program = this.#program();
      if (program === undefined) this.#child.kill("SIGKILL");
      else process.kill(program.pid, "SIGHUP");
    }
    await this.exited;
    this.#screen.dispose();
  }
}
