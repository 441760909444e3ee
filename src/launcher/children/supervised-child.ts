// Supervises one child process of a launcher. It starts the child, waits for readiness, restarts it with backoff if
// it exits, and stops it with a timeout.
import { type ChildProcess, spawn } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import type { SupervisorAdvice } from "../../contract/fitness.js";
import { hideSecrets } from "../../contract/input/secret-text.js";
import { logField, type Logger } from "../../platform/telemetry/logger.js";
import type { ParentMessage, ProcessRequest, ChildMessage } from "./child-message.js";
import { ExitError, messageOf } from "../../tooling/exit.js";
import { holdLifeline, spawnTied } from "../../platform/lifeline/lifeline.js";

const READY_POLL_MS = 100;
/** Applies until a child reports that it has started. Earlier probes fail, and take CPU time from it. */
const LOADING_POLL_MS = 1_000;
const INITIAL_BACKOFF_MS = 200;
const MAX_BACKOFF_MS = 10_000;
/** An external program starts in milliseconds, so frequent attempts cost little. */
const MAX_PROGRAM_BACKOFF_MS = 2_000;
/** The backoff and a crash loop end once a child has run this long. */
const STABLE_AFTER_MS = 30_000;

/** A program that is not part of taskmesh, and so sends no messages. */
interface ExternalProgram {
  readonly file: string;
  readonly logFile: string;
  /** Runs before every start. */
  readonly prepare: () => Promise<void>;
  /** Must not reject. */
  readonly onSpawn: (pid: number) => Promise<void>;
  /** Explains an unexpected exit, and removes its cause if it can. */
  readonly diagnose: (exitStatus: string) => Promise<Diagnosis>;
}

interface Diagnosis {
  readonly exitLine: string;
  readonly isRepaired: boolean;
}

export interface ChildSpec {
  readonly name: string;
  /** Default: the current Node.js executable. */
  readonly program?: ExternalProgram;
  readonly args: readonly string[];
  /** Called before every start. */
  readonly extraArgs?: () => readonly string[];
  readonly env: NodeJS.ProcessEnv;
  /**
   * Returns undefined if the child is ready, or else the reason why it is not. Without it, the child is ready once
   * it reports that it has started, however long that takes.
   */
  readonly checkReadiness: (() => Promise<string | undefined>) | undefined;
  readonly readyTimeoutMs: number;
  /** The child is killed if stopping takes longer than this. */
  readonly stopTimeoutMs: number;
  readonly restart: boolean;
  /** File descriptor for the child's output. Default: inherited from this process. */
  readonly output?: number | undefined;
  /** Receives the child's process-control requests. */
  readonly onRequest?: ((request: ProcessRequest) => void) | undefined;
  /** Receives the addresses of the voters from a node. */
  readonly onVoters?: (addresses: readonly string[]) => void;
  /** Receives a node's responses to the checks of its machine. */
  readonly onAdvice?: (advice: SupervisorAdvice) => void;
  /** Called when the process exits, for any reason. */
  readonly onExit?: (() => void) | undefined;
}

export class SupervisedChild {
  readonly #spec: ChildSpec;
  readonly #logger: Logger;
  #process: ChildProcess | undefined;
  #exited: Promise<void> = Promise.resolve();
  #started: Promise<void> = Promise.resolve();
  #markStarted: () => void = () => undefined;
  #onReloaded: (failure: string | undefined) => void = () => undefined;
  #exitLine: string | undefined;
  #exitCause: string | undefined;
  #lastWarning: string | undefined;
  #hasStarted = false;
  #isPreparing = false;
  #isRepaired = false;
  #startedAtMs = 0;
  /** Unexpected exits since the child was last stable. */
  #crashes = 0;
  #isStopping = false;
  #isSupervised = false;
  /** Killed deliberately, so it must not restart automatically. */
  #isTakenDown = false;

  constructor(spec: ChildSpec, logger: Logger) {
    this.#spec = spec;
    this.#logger = logger;
  }

  get name(): string {
    return this.#spec.name;
  }

  /** Undefined while the process is not running. */
  get pid(): number | undefined {
    return this.#process?.pid;
  }

  /** Why the last process exited or could not be started. Undefined if that was deliberate. */
  get exitCause(): string | undefined {
    return this.#exitCause;
  }

  /** Consecutive crashes, or 0 once the child is stable. */
  get recentCrashes(): number {
    return this.#isStable ? 0 : this.#crashes;
  }

  get #isStable(): boolean {
    return performance.now() - this.#startedAtMs > STABLE_AFTER_MS;
  }

  /** Whether the running process has reported that it has started. */
  get hasStarted(): boolean {
    return this.#hasStarted;
  }

  /** Whether startup has finished. From then on, the child is restarted if it exits. */
  get wasReady(): boolean {
    return this.#isSupervised;
  }

  /** Starts the child and waits until it is ready. Throws ExitError if it exits first or times out. */
  async start(): Promise<void> {
    await this.#launch();
    const { readyTimeoutMs, checkReadiness } = this.#spec;
    if (checkReadiness === undefined) await this.waitUntilRunning();
    const deadlineMs = performance.now() + readyTimeoutMs;
    for (;;) {
      if (this.#process === undefined && this.#isRepaired) await this.#launch();
      if (this.#process === undefined) {
        throw new ExitError(this.#exitLine ?? `${this.#spec.name} exited before it was ready`);
      }
      const reason = await checkReadiness?.();
      if (reason === undefined && this.pid !== undefined) break;
      if (performance.now() > deadlineMs) {
        throw new ExitError(
          `${this.#spec.name} was not ready within ${readyTimeoutMs / 1_000} s (${reason ?? "it has exited"})`,
        );
      }
      if (this.#spec.program === undefined)
        await Promise.race([
          sleep(LOADING_POLL_MS, false, { ref: false }),
          this.waitUntilRunning(),
        ]);
      await Promise.race([sleep(READY_POLL_MS), this.#exited]);
    }
    this.#isSupervised = true;
  }

  /**
   * Waits until the child reports that it has started, which is before it is ready. False if it exits first.
   */
  async waitUntilRunning(): Promise<boolean> {
    await Promise.race([this.#started, this.#exited]);
    return this.#process !== undefined;
  }

  /** Asks the child to exit, and kills it after the timeout. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    if (this.#process === undefined) return;
    // A frozen process would not handle SIGTERM.
    this.#process.kill("SIGCONT");
    this.#process.kill("SIGTERM");
    const timer = setTimeout(() => void this.kill(), this.#spec.stopTimeoutMs);
    await this.#exited;
    clearTimeout(timer);
  }

  /** Call this before asking the process to exit by other means, so that it is not restarted. */
  expectExit(): void {
    this.#isStopping = true;
  }

  /** Suspends the process until `thaw()`. False if it is not running. */
  freeze(): boolean {
    return this.#process?.kill("SIGSTOP") ?? false;
  }

  /** Resumes a frozen process. */
  thaw(): void {
    this.#process?.kill("SIGCONT");
  }

  /** Kills the process and keeps it down until `bringUp()`. Resolves once it has exited. */
  async takeDown(): Promise<void> {
    this.#isTakenDown = true;
    this.#process?.kill("SIGKILL");
    await this.#exited;
  }

  /** Restarts the child if it was taken down. */
  bringUp(): void {
    if (!this.#isTakenDown) return;
    this.#isTakenDown = false;
    void this.#launch();
  }

  /**
   * Tells a node to reload its handlers, and resolves with the failure, if any. A node that is down loads them
   * when it starts.
   */
  async reloadHandlers(): Promise<string | undefined> {
    const reloaded = new Promise<string | undefined>((resolve) => (this.#onReloaded = resolve));
    const exited = this.#exited.then(() => undefined);
    this.send({ kind: "renew-handlers" });
    return Promise.race([reloaded, exited]);
  }

  /** Sends a message to the child, if it is running. */
  send(message: ParentMessage): void {
    if (this.#process?.connected === true) this.#process.send(message, () => undefined);
  }

  /** Kills the child and resolves once it has exited. */
  async kill(): Promise<void> {
    this.#isStopping = true;
    this.#process?.kill("SIGKILL");
    await this.#exited;
  }

  /** Starts the process, unless it is running or must stay down. */
  async #launch(): Promise<void> {
    const isWanted = (): boolean => !this.#isStopping && !this.#isTakenDown;
    if (!isWanted() || this.#isPreparing || this.#process !== undefined) return;
    const { program, extraArgs, env, output = "inherit" } = this.#spec;
    const args = [...this.#spec.args, ...(extraArgs?.() ?? [])];
    this.#startedAtMs = performance.now();
    this.#exitLine = undefined;
    this.#isRepaired = false;
    if (program === undefined) {
      // The last pipe lets the child detect that this process has exited. See lifeline.ts.
      const child = spawn(process.execPath, args, {
        env,
        stdio: ["ignore", output, output, "ipc", "pipe"],
      });
      holdLifeline(child);
      this.#observe(child);
      return;
    }
    this.#isPreparing = true;
    try {
      await program.prepare();
      if (isWanted()) this.#observe(spawnTied([program.file, ...args], env, program.logFile));
      if (this.pid !== undefined) void program.onSpawn(this.pid);
    } catch (error) {
      this.#exitLine = `${this.name} cannot be started: ${messageOf(error)}`;
      this.#onExit("not started");
    } finally {
      this.#isPreparing = false;
    }
  }

  #observe(child: ChildProcess): void {
    this.#process = child;
    this.#started = new Promise((resolve) => (this.#markStarted = resolve));
    child.on("message", (message: ChildMessage | null) => this.#onMessage(message));
    this.#exited = new Promise((resolve) => {
      child.once("error", (error) => {
        this.#exitLine = `${this.#spec.name} cannot be run: ${error.message}`;
        this.#onExit("not started");
        resolve();
      });
      // "close" also waits for the shell job that ties a program to this process.
      const event = this.#spec.program === undefined ? "exit" : "close";
      child.once(event, (code: number | null, signal: NodeJS.Signals | null) => {
        const exitStatus = signal === null ? `exit code ${String(code)}` : `signal ${signal}`;
        const finish = (): void => {
          // "close" also follows an "error".
          if (this.#process === child) this.#onExit(exitStatus);
          resolve();
        };
        const { program } = this.#spec;
        if (program === undefined || this.#isStopping || this.#isTakenDown) finish();
        else void this.#diagnose(program, exitStatus).then(finish);
      });
    });
  }

  async #diagnose(program: ExternalProgram, exitStatus: string): Promise<void> {
    try {
      const { exitLine, isRepaired } = await program.diagnose(exitStatus);
      this.#exitLine ??= exitLine;
      this.#isRepaired = isRepaired;
    } catch (error) {
      this.#exitLine ??= `${this.name} exited (${exitStatus}), and its files cannot be checked: ${messageOf(error)}`;
    }
  }

  /** Messages are not validated, because only children of the same build send them. */
  #onMessage(message: ChildMessage | null): void {
    switch (message?.kind) {
      case "process":
        this.#spec.onRequest?.(message);
        return;
      case "handlers-renewed":
        this.#onReloaded(message.fault);
        return;
      case "failed":
        this.#exitLine = hideSecrets(message.exitLine);
        return;
      case "voters":
        this.#spec.onVoters?.(message.addresses);
        return;
      case "advice":
        this.#spec.onAdvice?.(message);
        return;
      case "started":
        this.#hasStarted = true;
        this.#markStarted();
        return;
      case undefined:
        return;
    }
  }

  #onExit(exitStatus: string): void {
    this.#process = undefined;
    this.#hasStarted = false;
    const reason = this.#exitLine ?? exitStatus;
    const isDeliberate = this.#isStopping || this.#isTakenDown;
    this.#exitCause = isDeliberate ? undefined : reason;
    this.#spec.onExit?.();
    if (isDeliberate || !this.#isSupervised) return;
    if (!this.#spec.restart) {
      this.#logger.error(`${this.#spec.name} exited (${reason}); not restarting it`);
      return;
    }
    if (this.#isStable) {
      this.#crashes = 0;
      this.#lastWarning = undefined;
    }
    const maxBackoffMs = this.#spec.program === undefined ? MAX_BACKOFF_MS : MAX_PROGRAM_BACKOFF_MS;
    const retryInMs = Math.min(INITIAL_BACKOFF_MS * 2 ** this.#crashes, maxBackoffMs);
    this.#crashes += 1;
    const warning = `${this.#spec.name} exited (${reason}); restarting it in ${retryInMs / 1_000} s`;
    if (warning !== this.#lastWarning)
      this.#logger.warn({ [logField.retryInMs]: retryInMs }, warning);
    this.#lastWarning = warning;
    setTimeout(() => void this.#launch(), retryInMs);
  }
}
