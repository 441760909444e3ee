// Deploys the application in shop/ with the SDKs of one build.
import { type ChildProcess, spawn } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";
import { plainEnvironment, type ProcessResult, waitForExit } from "../../support/built-cli.js";

export interface Sdks {
  /** The root directory of a built checkout. */
  readonly build: string;
  readonly python: string;
  /** A directory with further Python packages. */
  readonly pythonPath?: string;
}

export interface Rewrite {
  readonly file: string;
  readonly from: string;
  readonly to: string;
}

interface Started {
  readonly child: ChildProcess;
  readonly end: Promise<ProcessResult>;
}

const PRODUCERS = ["web.mjs", "web.py", "jobs.mjs", "messages.py"];
const CELERY_WORKER = "-m celery -A messages worker --pool threads --concurrency 2";
const PYTHON_WORKER = "-m taskmesh worker -A tasks --stop-grace 1";

export class Deployment {
  readonly #folder: string;
  readonly #code: string;
  readonly #sdks: Sdks;
  readonly #env: NodeJS.ProcessEnv;
  readonly #workers: Started[] = [];
  readonly #producers: Started[] = [];

  /** @param folder the working directory, which all deployments share */
  constructor(folder: string, connectionString: string, sdks: Sdks, rewrites: Rewrite[] = []) {
    this.#folder = folder;
    this.#code = mkdtempSync(path.join(folder, "code-"));
    this.#sdks = sdks;
    this.#env = plainEnvironment({
      TASKMESH_CONNECTION_STRING: connectionString,
      PYTHONPATH: [this.#code, sdks.pythonPath ?? []].flat().join(path.delimiter),
    });
    cpSync(new URL("shop", import.meta.url), this.#code, { recursive: true });
    const modules = path.join(this.#code, "node_modules");
    mkdirSync(modules);
    symlinkSync(sdks.build, path.join(modules, "taskmesh"));
    symlinkSync(path.join(sdks.build, "node_modules/bullmq"), path.join(modules, "bullmq"));
    for (const { file, from, to } of rewrites) {
      const text = readFileSync(path.join(this.#code, file), "utf8");
      expect(text).toContain(from);
      writeFileSync(path.join(this.#code, file), text.replace(from, to));
    }
  }

  startNativeWorkers(): void {
    this.#workers.push(
      this.#startScript("worker.mjs"),
      this.#start(this.#sdks.python, PYTHON_WORKER.split(" ")),
    );
  }

  /** Starts every program. A producer's "serve" puts its schedules, and submits tasks until it is stopped. */
  start(...actions: ("open" | "serve" | "close")[]): void {
    this.startNativeWorkers();
    this.#workers.push(
      this.#startScript("jobs.mjs", "work"),
      this.#start(this.#sdks.python, CELERY_WORKER.split(" ")),
    );
    this.#producers.push(...PRODUCERS.map((file) => this.#startScript(file, ...actions)));
  }

  /** Waits for their remaining actions. A failed call ends a producer with an error. */
  async stopProducers(): Promise<void> {
    for (const { child } of this.#producers) child.kill("SIGTERM");
    await expectSuccess(this.#producers);
  }

  async stopWorkers(): Promise<void> {
    for (const { child } of this.#workers) child.kill("SIGTERM");
    await expectSuccess(this.#workers);
  }

  /** Rejects with its output once a process has failed. */
  async failure(): Promise<never> {
    await expectSuccess([...this.#workers, ...this.#producers]);
    return new Promise(() => undefined);
  }

  async kill(): Promise<void> {
    const all = [...this.#workers, ...this.#producers];
    for (const { child } of all) child.kill("SIGKILL");
    await Promise.all(all.map(({ end }) => end));
  }

  #startScript(file: string, ...args: string[]): Started {
    const program = file.endsWith(".py") ? this.#sdks.python : process.execPath;
    return this.#start(program, [path.join(this.#code, file), ...args]);
  }

  #start(program: string, args: string[]): Started {
    const child = spawn(program, args, { cwd: this.#folder, env: this.#env });
    return { child, end: waitForExit(child) };
  }
}

async function expectSuccess(processes: readonly Started[]): Promise<void> {
  await Promise.all(
    processes.map(async ({ child, end }) => {
      const { code, stderr } = await end;
      expect(code, `${child.spawnargs.join(" ")}\n${stderr}`).toBe(0);
    }),
  );
}
