// Submits tasks at a steady rate regardless of the mesh's state, and records each response.
import { setTimeout as sleep } from "node:timers/promises";
import { UnknownOutcomeError } from "../../tooling/gateway-client.js";
import { exitLineOf } from "../../tooling/exit.js";
import type { NewTask } from "./scenario-client.js";
import type { ScenarioContext, GuaranteeCheck } from "./scenario.js";

/** Maximum submissions in flight, so that they do not pile up on an unresponsive mesh. */
const MAX_IN_FLIGHT = 500;
/** How long to submit before a fault and after it. */
const STEADY_LOAD_MS = 2_000;
/** How long a mesh may take to acknowledge submissions again after a fault. */
const RESUME_TIMEOUT_MS = 30_000;

export interface Acknowledgement {
  readonly id: string;
  readonly sentAtMs: number;
  /** Time from request to response. */
  readonly latencyMs: number;
}

export class SteadySubmitter {
  readonly #context: ScenarioContext;
  readonly #task: NewTask;
  readonly #intervalMs: number;
  readonly acknowledged: Acknowledgement[] = [];
  /** One line per rejected submission. */
  readonly rejections: string[] = [];
  /** How many of the rejected submissions may have created a task. */
  unknownOutcomes = 0;
  #isStopped = false;
  #running: Promise<void> | undefined;

  /** Submits `sleep` tasks of `taskMs`, and stops if the scenario is aborted. */
  constructor(context: ScenarioContext, taskMs: number, intervalMs: number) {
    this.#context = context;
    this.#task = { type: "sleep", data: { ms: taskMs } };
    this.#intervalMs = intervalMs;
    context.signal.addEventListener("abort", () => void this.stop(), { once: true });
  }

  /** Resolves once the load is steady. */
  async start(): Promise<void> {
    this.#running ??= this.#run();
    await this.continueLoad();
  }

  continueLoad(): Promise<void> {
    return sleep(STEADY_LOAD_MS, undefined, { signal: this.#context.signal });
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

  /** Waits until a submission sent at `fromMs` or later is acknowledged. Resolves to false on timeout. */
  async waitForAcknowledgement(fromMs: number): Promise<boolean> {
    const deadlineMs = performance.now() + RESUME_TIMEOUT_MS;
    while (this.sentIn(fromMs, Infinity).length === 0) {
      if (performance.now() > deadlineMs) return false;
      await sleep(this.#intervalMs, undefined, { signal: this.#context.signal });
    }
    return true;
  }

  noRejectionCheck(promise: string): GuaranteeCheck {
    return { promise, found: this.rejections[0] ?? "none was", held: this.rejections.length === 0 };
  }

  async #run(): Promise<void> {
    const submissions = new Set<Promise<void>>();
    let dueMs = Date.now();
    while (!this.#isStopped) {
      if (submissions.size < MAX_IN_FLIGHT) {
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
    try {
      const id = await this.#context.mesh.client.submit(this.#task);
      this.acknowledged.push({ id, sentAtMs, latencyMs: Date.now() - sentAtMs });
    } catch (error) {
      if (error instanceof UnknownOutcomeError) this.unknownOutcomes += 1;
      this.rejections.push(exitLineOf(error) ?? String(error));
    }
  }
}
