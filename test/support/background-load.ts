// Keeps submitting tasks while a test injects faults, and records the responses in the history.
import type { MeshHistory } from "./mesh-history.js";
import type { MeshHttp } from "./mesh-http.js";
import { pauseAfter } from "./wait-for.js";

const CLIENTS = 3;
const MIN_PAUSE_MS = 80;

export class BackgroundLoad {
  readonly #http: MeshHttp;
  readonly #history: MeshHistory;
  readonly #task: Readonly<Record<string, unknown>>;
  readonly #clients: Promise<void>[];
  #stopped = false;

  /** @param task the body of each submission */
  constructor(http: MeshHttp, history: MeshHistory, task: Readonly<Record<string, unknown>>) {
    this.#http = http;
    this.#history = history;
    this.#task = task;
    this.#clients = Array.from({ length: CLIENTS }, () => this.#submit());
  }

  /** Stops submitting. Resolves when every submission has a response. */
  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#clients);
  }

  async #submit(): Promise<void> {
    while (!this.#stopped) {
      const startMs = performance.now();
      await this.#history.submit(this.#http, this.#task);
      await pauseAfter(startMs, MIN_PAUSE_MS);
    }
  }
}
