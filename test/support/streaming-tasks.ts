// Runs tasks whose live output a test writes from outside.
import { once } from "node:events";
import type { StreamItem } from "taskmesh/client";
import { createWorker, type Worker, type WorkerOptions } from "taskmesh/worker";
import { waitFor } from "./wait-for.js";

export interface StreamingAttempt {
  write(...chunks: readonly unknown[]): void;
  progress(value: number | object): void;
  complete(): void;
  fail(): void;
}

/** A worker for the type "stream". A task whose data is `{ child: queue }` first submits a child. */
export class StreamingTasks {
  readonly #attempts = new Map<string, StreamingAttempt>();
  readonly worker: Worker;

  constructor(connection: Pick<WorkerOptions, "nodes" | "token">) {
    this.worker = createWorker({
      ...connection,
      stopOnSignals: false,
      log: () => undefined,
      concurrency: 300,
      handlers: {
        stream: async ({ id, data }, ctx) => {
          const { child } = (data ?? {}) as { readonly child?: string };
          if (child !== undefined) await ctx.submit("stream", null, { queue: child });
          await new Promise<void>((complete, reject) => {
            this.#attempts.set(id, {
              write: (...chunks) => chunks.forEach((chunk) => ctx.stream(chunk)),
              progress: (value) => ctx.progress(value),
              complete,
              fail: () => reject(new Error("it broke")),
            });
            void once(ctx.signal, "abort").then(() => complete());
          });
        },
      },
    });
  }

  /** Waits for the task's next attempt. */
  async attemptOf(id: string): Promise<StreamingAttempt> {
    await waitFor(`task ${id} runs`, () => this.#attempts.has(id));
    const attempt = this.#attempts.get(id) as StreamingAttempt;
    this.#attempts.delete(id);
    return attempt;
  }
}

/** The item's value, or a word for an item without one. */
export function valueOf(item: StreamItem): unknown {
  if (item.type === "status") return item.restarted ? "restarted" : item.status;
  if (item.type === "progress") return { progress: item.progress };
  return item.type === "chunk" ? item.chunk : "gap";
}

/** Collects a stream in the background. */
export function collect(stream: AsyncIterable<StreamItem>) {
  const items: StreamItem[] = [];
  const ended = (async () => {
    for await (const item of stream) items.push(item);
    return items.map(valueOf);
  })();
  const reach = (value: unknown) =>
    waitFor(`the stream has ${String(value)}`, () => items.map(valueOf).includes(value));
  return { items, ended, reach };
}
