// Submits tasks at a steady rate regardless of faults, and records the acknowledged ones. An unacknowledged
// task may or may not exist.
import { setTimeout as sleep } from "node:timers/promises";
import type { Prng } from "../../simulation/raft/prng.js";
import type { BatchView, MeshHttp } from "../../support/mesh-http.js";

const BATCH_ITEMS = 30;
/** Maximum batches in flight, so that an unresponsive mesh gets no more. */
const MAX_IN_FLIGHT = 20;
const MAX_RUN_MS = 300;
/** One task per batch outlasts a takeover. Shorter ones finish before they could have a second owner. */
const LONG_RUN_MS = 4_000;

export const QUEUE = "torture";

/** Returns each item's task ID or error code. */
export type SubmitBatch = (
  items: readonly object[],
) => Promise<readonly { readonly id?: string | undefined; readonly code?: string | undefined }[]>;

export function overHttp(http: MeshHttp): SubmitBatch {
  return async (items) => {
    const { status, body } = await http.call<BatchView>("POST", "/tasks/batch", items);
    if (status !== 200) return items.map(() => ({ code: String(status) }));
    return body.results.map(({ task, error }) => ({ id: task?.id, code: error?.code }));
  };
}

export class SteadyLoad {
  readonly #submitters: readonly SubmitBatch[];
  readonly #random: Prng;
  readonly #perSecond: number;
  readonly acknowledged = new Set<string>();
  /** Counts of rejections by code, and of calls without a response. */
  readonly refused: Record<string, number> = {};
  #inFlight = 0;
  #stopped = false;
  #running: Promise<void> | undefined;

  constructor(submitters: readonly SubmitBatch[], random: Prng, perSecond: number) {
    this.#submitters = submitters;
    this.#random = random;
    this.#perSecond = perSecond;
  }

  start(): void {
    this.#running ??= this.#run();
  }

  /** Resolves when every in-flight batch has returned. */
  async stop(): Promise<void> {
    this.#stopped = true;
    await this.#running;
    while (this.#inFlight > 0) await sleep(10);
  }

  async #run(): Promise<void> {
    const everyMs = (BATCH_ITEMS / this.#perSecond) * 1_000;
    let dueMs = performance.now();
    while (!this.#stopped) {
      dueMs += everyMs;
      if (this.#inFlight < MAX_IN_FLIGHT) void this.#submitBatch();
      else this.#countRejection("not sent");
      await sleep(Math.max(0, dueMs - performance.now()));
    }
  }

  async #submitBatch(): Promise<void> {
    this.#inFlight += 1;
    const items = Array.from({ length: BATCH_ITEMS }, (_, index) => ({
      type: "hold",
      queue: QUEUE,
      priority: this.#random.below(10),
      data: {
        ms: index === 0 ? LONG_RUN_MS : this.#random.below(MAX_RUN_MS),
        failures: this.#random.below(10) === 0 ? 1 : 0,
      },
      maxAttempts: 20,
      backoff: { type: "fixed", delayMs: 100 },
    }));
    try {
      for (const { id, code } of (await this.#random.pick(this.#submitters)?.(items)) ?? []) {
        if (id !== undefined) this.acknowledged.add(id);
        if (code !== undefined) this.#countRejection(code);
      }
    } catch {
      this.#countRejection("no response", BATCH_ITEMS);
    } finally {
      this.#inFlight -= 1;
    }
  }

  #countRejection(reason: string, items = 1): void {
    this.refused[reason] = (this.refused[reason] ?? 0) + items;
  }
}
