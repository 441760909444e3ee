// The application processes of the soak test: those that run throughout, and the workers that come and go.
import { setTimeout as sleep } from "node:timers/promises";
import { ExitError } from "../../src/tooling/exit.js";
import type { Part } from "../measuring/cpu-time.js";
import { Program } from "../measuring/program.js";

type Progress = Record<string, { readonly rounds: number; readonly failures: number }>;

const folder = new URL(".", import.meta.url);
const WORKER_LIFE_MS = 20_000;
const SHUTDOWN_MS = 5_000;
/** Longer than the timeout of a round. */
const STALL_MS = 150_000;

export class Applications {
  readonly #python: string;
  readonly #env: NodeJS.ProcessEnv;
  readonly #producers: Program[] = [];
  readonly #workers: Program[] = [];
  readonly #stopping = new AbortController();
  readonly #lastProgress = new Map<string, { rounds: number; atMs: number }>();
  #replacing: Promise<unknown> | undefined;

  constructor(python: string, env: NodeJS.ProcessEnv) {
    this.#python = python;
    this.#env = env;
  }

  async start(): Promise<void> {
    const [node, celery, native] = this.#workerCommands("steady");
    this.#workers.push(await this.#run("Node.js worker", node));
    this.#workers.push(await this.#run("Celery worker", celery));
    this.#workers.push(await this.#run("Python worker", native));
    this.#producers.push(await this.#run("Node.js app", [process.execPath, "application.mjs"]));
    this.#producers.push(await this.#run("Python producer", [this.#python, "application.py"]));
    this.#replacing = Promise.all([0, 1, 2].map((kind) => this.#replaceWorkers(kind)));
  }

  /** The processes that run throughout. */
  parts(): Part[] {
    return [...this.#producers, ...this.#workers].flatMap((program) => program.parts());
  }

  /**
   * Describes the rounds of each load so far.
   * @throws ExitError if one has stalled
   */
  async checkProgress(): Promise<string> {
    const responses = await Promise.all(this.#producers.map((one) => one.request<Progress>()));
    const loads = responses.flatMap((response) => Object.entries(response));
    for (const [name, { rounds }] of loads) {
      const last = this.#lastProgress.get(name);
      if (rounds !== last?.rounds) this.#lastProgress.set(name, { rounds, atMs: Date.now() });
      else if (Date.now() - last.atMs > STALL_MS) throw new ExitError(`${name} have stalled`);
    }
    return loads
      .map(([name, { rounds, failures }]) =>
        failures === 0 ? `${name} ${rounds}` : `${name} ${rounds} (${failures} failed)`,
      )
      .join(", ");
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    await this.#replacing;
    await Promise.all([...this.#producers, ...this.#workers].map((program) => program.stop()));
  }

  /** Runs one worker after another, each with a new name. Every second one is killed. */
  async #replaceWorkers(kind: number): Promise<void> {
    const { signal } = this.#stopping;
    const pause = (ms: number) => sleep(ms, undefined, { signal }).catch(() => undefined);
    await pause((kind * WORKER_LIFE_MS) / 3);
    for (let at = 0; !signal.aborted; at += 1) {
      const worker = await this.#run("worker", this.#workerCommands(`pod-${at}`)[kind] ?? []);
      await pause(WORKER_LIFE_MS);
      if (at % 2 === 0 && worker.pid !== undefined) {
        process.kill(worker.pid, "SIGTERM");
        await pause(SHUTDOWN_MS);
      }
      await worker.stop();
    }
  }

  #workerCommands(name: string): [string[], string[], string[]] {
    const python = (module: string) => [this.#python, "-m", module];
    const options = ["-n", name, "-c", "2", "--loglevel", "error"];
    return [
      [process.execPath, "application.mjs", "worker"],
      [...python("celery"), "-q", "-A", "application:celery", "worker", ...options],
      [...python("taskmesh"), "worker", "-A", "application:app", "-Q", "albums", ...options],
    ];
  }

  async #run(name: string, [command = "", ...args]: readonly string[]): Promise<Program> {
    const program = new Program(name, { folder, env: this.#env });
    await program.run(command, ...args);
    return program;
  }
}
