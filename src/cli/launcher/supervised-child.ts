// One child process of `up`: started, awaited until it is ready, started again with growing waits
// when it dies, and stopped within a bound.
import { type ChildProcess, spawn } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { logField, type Logger } from "../../platform/telemetry/logger.js";
import { type ParentMessage, parseChildMessage, type ProcessRequest } from "./child-message.js";
import { ExitError } from "../exit.js";
import { holdLifeline } from "../../platform/lifeline/lifeline.js";

const READY_POLL_MS = 100;
const FIRST_BACKOFF_MS = 200;
const LONGEST_BACKOFF_MS = 10_000;
/** A child that has run this long starts anew with the first wait. */
const STABLE_AFTER_MS = 30_000;

export interface ChildSpec {
  readonly name: string;
  /** Script and arguments for this Node.js. */
  readonly args: readonly string[];
  readonly env: NodeJS.ProcessEnv;
  /** Whether it does its work; undefined means yes, else the reason why not yet. */
  readonly notReady: () => Promise<string | undefined>;
  /** Bound of a start: by then it must be ready. */
  readonly readyTimeoutMs: number;
  /** Bound of a stop; past it the child is killed. */
  readonly stopTimeoutMs: number;
  readonly restart: boolean;
  /** File descriptor for what it prints. Default: where this process prints. */
  readonly output?: number | undefined;
  /** Told what it asks for beside its own life. */
  readonly onRequest?: ((request: ProcessRequest) => void) | undefined;
  /** Told when its process has ended, however that came. */
  readonly onEnded?: (() => void) | undefined;
}

/** A child process under supervision. */
export class SupervisedChild {
  readonly #spec: ChildSpec;
  readonly #logger: Logger;
  #process: ChildProcess | undefined;
  #exited: Promise<void> = Promise.resolve();
  #started: Promise<void> = Promise.resolve();
  #markStarted: () => void = () => undefined;
  #onRenewed: (fault: string | undefined) => void = () => undefined;
  #exitLine: string | undefined;
  #redisPid: number | undefined;
  #startedAtMs = 0;
  #backoffMs = FIRST_BACKOFF_MS;
  #stopping = false;
  #supervised = false;
  /** Killed on purpose, and not to be started again by itself. */
  #isTakenDown = false;

  constructor(spec: ChildSpec, logger: Logger) {
    this.#spec = spec;
    this.#logger = logger;
  }

  get name(): string {
    return this.#spec.name;
  }

  /** Its process as the system has it; undefined while there is none. */
  get pid(): number | undefined {
    return this.#process?.pid;
  }

  /** Its start is over: from now on it is started again where it ends. */
  get wasReady(): boolean {
    return this.#supervised;
  }

  /** Starts it and waits until it is ready. Throws ExitError if it ends first or takes too long. */
  async start(): Promise<void> {
    this.#spawn();
    const { readyTimeoutMs } = this.#spec;
    const deadline = performance.now() + readyTimeoutMs;
    for (;;) {
      if (this.#process === undefined) {
        throw new ExitError(this.#exitLine ?? `${this.#spec.name} exited before it was ready`);
      }
      const reason = await this.#spec.notReady();
      if (reason === undefined) break;
      if (performance.now() > deadline) {
        throw new ExitError(
          `${this.#spec.name} was not ready within ${readyTimeoutMs / 1_000} s (${reason})`,
        );
      }
      await Promise.race([sleep(READY_POLL_MS), this.#exited]);
    }
    this.#supervised = true;
  }

  /** Waits until it says that it runs, which is before it is ready; false where it ends before. */
  async running(): Promise<boolean> {
    await Promise.race([this.#started, this.#exited]);
    return this.#process !== undefined;
  }

  /** Asks it to end and kills it past the bound. */
  async stop(): Promise<void> {
    this.#stopping = true;
    if (this.#process === undefined) return;
    // A frozen one would not hear that it is to end.
    this.#process.kill("SIGCONT");
    this.#process.kill("SIGTERM");
    const timer = setTimeout(() => void this.kill(), this.#spec.stopTimeoutMs);
    await this.#exited;
    clearTimeout(timer);
  }

  /** Its process stands still until `thaw()`; false where there is none. */
  freeze(): boolean {
    return this.#process?.kill("SIGSTOP") ?? false;
  }

  /** Its process goes on. */
  thaw(): void {
    this.#process?.kill("SIGCONT");
  }

  /** Kills its process, which stays down until `bringUp()`; resolves when it is gone. */
  async takeDown(): Promise<void> {
    this.#isTakenDown = true;
    this.#process?.kill("SIGKILL");
    await this.#exited;
  }

  /** Starts it again where it was taken down. */
  bringUp(): void {
    if (!this.#isTakenDown) return;
    this.#isTakenDown = false;
    if (!this.#stopping) this.#spawn();
  }

  /**
   * Has a node take up the newest code of its handlers; resolves with what keeps it from that. One that is down
   * takes it up when it starts.
   */
  async renewHandlers(): Promise<string | undefined> {
    const renewed = new Promise<string | undefined>((resolve) => (this.#onRenewed = resolve));
    const ended = this.#exited.then(() => undefined);
    this.tell({ kind: "renew-handlers" });
    return Promise.race([renewed, ended]);
  }

  /** Says something to it, where it runs. */
  tell(message: ParentMessage): void {
    if (this.#process?.connected === true) this.#process.send(message, () => undefined);
  }

  /** Ends it at once; resolves when its process is gone. */
  async kill(): Promise<void> {
    this.#stopping = true;
    this.#process?.kill("SIGKILL");
    killQuietly(this.#redisPid);
    await this.#exited;
  }

  #spawn(): void {
    this.#startedAtMs = performance.now();
    this.#exitLine = undefined;
    const output = this.#spec.output ?? "inherit";
    const child = spawn(process.execPath, this.#spec.args, {
      env: this.#spec.env,
      // The last one tells the child that this process has ended: see lifeline.ts.
      stdio: ["ignore", output, output, "ipc", "pipe"],
    });
    holdLifeline(child);
    this.#process = child;
    this.#started = new Promise((resolve) => (this.#markStarted = resolve));
    child.on("message", (value) => this.#onMessage(value));
    this.#exited = new Promise((resolve) => {
      child.once("error", (error) => {
        this.#exitLine = `${this.#spec.name} cannot be run: ${error.message}`;
        this.#onExit("not started");
        resolve();
      });
      child.once("exit", (code, signal) => {
        this.#onExit(signal === null ? `exit code ${String(code)}` : `signal ${signal}`);
        resolve();
      });
    });
  }

  #onMessage(value: unknown): void {
    const message = parseChildMessage(value);
    switch (message?.kind) {
      case "process":
        this.#spec.onRequest?.(message);
        return;
      case "handlers-renewed":
        this.#onRenewed(message.fault);
        return;
      case "failed":
        this.#exitLine = message.exitLine;
        return;
      case "redis":
        this.#redisPid = message.pid;
        return;
      case "started":
        this.#markStarted();
        return;
      case undefined:
        return;
    }
  }

  #onExit(how: string): void {
    this.#process = undefined;
    // A keeper that was killed leaves its Redis behind.
    killQuietly(this.#redisPid, "SIGTERM");
    this.#redisPid = undefined;
    this.#spec.onEnded?.();
    if (this.#stopping || this.#isTakenDown || !this.#supervised) return;
    const reason = this.#exitLine ?? how;
    if (!this.#spec.restart) {
      this.#logger.error(`${this.#spec.name} exited (${reason}); not restarting it`);
      return;
    }
    if (performance.now() - this.#startedAtMs > STABLE_AFTER_MS) this.#backoffMs = FIRST_BACKOFF_MS;
    const retryInMs = this.#backoffMs;
    this.#backoffMs = Math.min(retryInMs * 2, LONGEST_BACKOFF_MS);
    this.#logger.warn(
      { [logField.retryInMs]: retryInMs },
      `${this.#spec.name} exited (${reason}); restarting it in ${retryInMs / 1_000} s`,
    );
    setTimeout(() => {
      if (!this.#stopping && !this.#isTakenDown && this.#process === undefined) this.#spawn();
    }, retryInMs);
  }
}

function killQuietly(pid: number | undefined, signal: NodeJS.Signals = "SIGKILL"): void {
  if (pid === undefined) return;
  try {
    process.kill(pid, signal);
  } catch {
    // It has ended by itself.
  }
}
