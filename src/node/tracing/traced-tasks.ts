// The tasks whose traces are recorded, as this node has read of them in the log: a few of many, which is why
// the others cost one look at an empty string.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { isSampled, type TraceCarrier } from "../../platform/tracing/trace-context.js";

/** Past it the oldest are forgotten: what becomes of them is then missing in their traces. */
const MAX_TASKS = 100_000;

export interface TracedTask extends TraceCarrier {
  readonly type: string;
  readonly queue: string;
  /** Fence of the attempt before the running one; 0 where there was none. */
  previousFence: number;
}

export class TracedTasks {
  readonly #byId = new Map<string, TracedTask>();

  get(id: string): TracedTask | undefined {
    return this.#byId.size === 0 ? undefined : this.#byId.get(id);
  }

  /** Of a task that is not traced nothing is kept. */
  learn({ id, traceparent, tracestate, type, queue }: TaskDefinition): void {
    if (!isSampled(traceparent) || this.#byId.has(id)) return;
    this.#byId.set(id, { traceparent, tracestate, type, queue, previousFence: 0 });
    if (this.#byId.size <= MAX_TASKS) return;
    const [oldest] = this.#byId.keys();
    if (oldest !== undefined) this.#byId.delete(oldest);
  }

  forget(id: string): void {
    if (this.#byId.size > 0) this.#byId.delete(id);
  }
}
