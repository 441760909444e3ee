// The processes that put a case's load on a mesh.
import { waitFor } from "../../test/support/wait-for.js";
import { Program } from "../measuring/program.js";
import type { Load } from "./cases.js";

const WORKER_PROCESSES = 3;
const TIMEOUT_MS = 120_000;

export interface Timings {
  readonly callsMs: readonly number[];
  /** From the start of the last call until the worker has run every task. */
  readonly finishMs?: number;
  /** From each job's call until its start. */
  readonly waitsMs?: readonly number[];
}

export interface Target {
  /** A built clone, whose SDK is used. */
  readonly checkout: string;
  /** A mesh, or for a load with `queues`, the Redis of BullMQ's own backend. */
  readonly connection: { readonly nodes: readonly string[] } | { readonly url: string };
  readonly databaseUrl?: string | undefined;
}

export class Application {
  readonly programs: readonly Program[];
  readonly #load: Load;
  #submittedTasks = 0;

  constructor(load: Load, env: NodeJS.ProcessEnv = {}) {
    this.#load = load;
    const workers = Array<string>(load.queues === undefined ? 1 : WORKER_PROCESSES).fill("worker");
    const options = { folder: new URL(".", import.meta.url), env, detached: false };
    const roles = [...workers, "producer", ...(load.bulkRate === undefined ? [] : ["bulk"])];
    this.programs = roles.map((role) => new Program(role, options));
  }

  async start(target: Target): Promise<void> {
    const file = this.#load.queues === undefined ? "one-queue.mjs" : "many-queues.mjs";
    const settings = JSON.stringify({ ...this.#load, ...target });
    await Promise.all(
      this.programs.map(async (program) => {
        await program.run(process.execPath, file, program.name, settings);
        await program.request({ tasks: 0 });
      }),
    );
  }

  /** Submits the tasks of one second, and waits for the workers. */
  runSecond(): Promise<Timings> {
    this.#submittedTasks += this.#load.rate;
    return this.#load.queues === undefined ? this.#runOneQueue() : this.#runManyQueues();
  }

  /** With `queues`: waits for the jobs that `runSecond` has left running. */
  async drain(): Promise<void> {
    await this.#waitForWorkers(this.#submittedTasks);
  }

  async stop(): Promise<void> {
    await Promise.all(this.programs.map((program) => program.stop()));
  }

  async #runOneQueue(): Promise<Timings> {
    const [[sent], [finished]] = await Promise.all([
      this.#request<{ callsMs: number[]; lastCallAtMs: number }>("producer", this.#load.rate),
      this.#request<{ atMs: number }>("worker", this.#submittedTasks),
    ]);
    const finishMs = Number(finished?.atMs) - Number(sent?.lastCallAtMs);
    return { callsMs: sent?.callsMs ?? [], finishMs };
  }

  /** The workers may be up to a second behind, so that the load has no gaps. */
  async #runManyQueues(): Promise<Timings> {
    const { rate, bulkRate = 0 } = this.#load;
    const [[sent]] = await Promise.all([
      this.#request<{ callsMs: number[] }>("producer", rate),
      this.#request("bulk", bulkRate),
    ]);
    const waitsMs = await this.#waitForWorkers(this.#submittedTasks - rate);
    return { callsMs: sent?.callsMs ?? [], waitsMs };
  }

  /** Returns the waits of the jobs that have started since the last call. */
  async #waitForWorkers(jobs: number): Promise<number[]> {
    const waitsMs: number[] = [];
    const hasKeptUp = async (): Promise<boolean> => {
      const workers = await this.#request<{ finished: number; waitsMs: number[] }>("worker", 0);
      waitsMs.push(...workers.flatMap((worker) => worker.waitsMs));
      return workers.reduce((sum, one) => sum + one.finished, 0) >= jobs;
    };
    await waitFor(`the workers have run ${jobs} jobs`, hasKeptUp, TIMEOUT_MS);
    return waitsMs;
  }

  #request<Response>(role: string, tasks: number): Promise<Response[]> {
    const programs = this.programs.filter(({ name }) => name === role);
    return Promise.all(programs.map((program) => program.request<Response>({ tasks })));
  }
}
