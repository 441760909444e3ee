// Tracks the tasks whose traces are sampled, as this node sees them in the log. An untraced task costs only a
// check of an empty string.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { isSampled, type TraceCarrier } from "../../platform/tracing/trace-context.js";

/** Beyond this limit the oldest are evicted, and their later spans are lost. */
const MAX_TASKS = 100_000;

export interface TracedTask extends TraceCarrier {
  readonly type: string;
  readonly queue: string;
  /** The fence of the previous attempt, or 0. */
  previousFence: number;
}

export class TracedTasks {
  readonly #byId = new Map<string, TracedTask>();

  get(id: string): TracedTask | undefined {
    return this.#byId.size === 0 ? undefined : this.#byId.get(id);
  }

  /** Ignores tasks that are not traced. */
  track({ id, traceparent, tracestate, type, queue }: TaskDefinition): void {
    if (!isSampled(traceparent) || this.#byId.has(id)) return;
    this.#byId.set(id, { traceparent, tracestate, type, queue, previousFence: 0 });
    if (this.#byId.size <= MAX_TASKS) return;
    const [oldest] = this.#byId.keys();
    if (oldest !== undefined) this.#byId.delete(oldest);
  }

  untrack(id: string): void {
    if (this.#byId.size > 0) this.#byId.delete(id);
  }
}
