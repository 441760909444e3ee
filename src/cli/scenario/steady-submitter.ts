// Submits tasks at a steady rate regardless of the mesh's state, and records each response.
import { setTimeout as sleep } from "node:timers/promises";
import { exitLineOf } from "../exit.js";
import type { NewTask, ScenarioClient } from "./scenario-client.js";

/** Maximum submissions in flight, so that they do not pile up on an unresponsive mesh. */
const MAX_IN_FLIGHT = 500;

export interface Acknowledgement {
  readonly id: string;
  readonly sentAtMs: number;
  /** Time from request to response. */
  readonly latencyMs: number;
}

export class SteadySubmitter {
  readonly #client: ScenarioClient;
  readonly #task: NewTask;
  readonly #intervalMs: number;
  readonly acknowledged: Acknowledgement[] = [];
  /** One line per rejected submission. */
  readonly rejections: string[] = [];
  #inFlight = 0;
  #isStopped = false;
  #running: Promise<void> | undefined;

  constructor(client: ScenarioClient, task: NewTask, intervalMs: number) {
    this.#client = client;
    this.#task = task;
    this.#intervalMs = intervalMs;
  }

  start(): void {
    this.#running ??= this.#run();
  }

  /** Resolves when every submission in flight has a response. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#running;
  }

  /** The acknowledged submissions sent in an interval, given in milliseconds since the epoch. */
  sentIn(fromMs: number, toMs: number): readonly Acknowledgement[] {
    return this.acknowledged.filter(({ sentAtMs }) => sentAtMs >= fromMs && sentAtMs < toMs);
  }

  async #run(): Promise<void> {
    const submissions = new Set<Promise<void>>();
    let dueMs = Date.now();
    while (!this.#isStopped) {
      if (this.#inFlight < MAX_IN_FLIGHT) {
        const submission = this.#submit();
        submissions.add(submission);
        void submission.then(() => submissions.delete(submission));
      } else {
        this.rejections.push(`not sent: ${MAX_IN_FLIGHT} submissions are already in flight`);
      }
      dueMs += this.#intervalMs;
      await sleep(Math.max(0, dueMs - Date.now()));
    }
    await Promise.all(submissions);
  }

  async #submit(): Promise<void> {
    const sentAtMs = Date.now();
    this.#inFlight += 1;
    try {
      const id = await this.#client.submit(this.#task);
      this.acknowledged.push({ id, sentAtMs, latencyMs: Date.now() - sentAtMs });
    } catch (error) {
      this.rejections.push(exitLineOf(error) ?? String(error));
    } finally {
      this.#inFlight -= 1;
    }
  }
}
