// bull-board hides its "paused" tab for a queue of BullMQ 6, which it recognizes by `getBackend`. With the layer, that
// tab has the waiting jobs of a paused queue, as in BullMQ 5.
import { createRequire } from "node:module";
import type { Queue } from "bullmq";

const ADAPTER_FILE = /[\\/]@bull-board[\\/]api[\\/]dist[\\/]queueAdapters[\\/]bullMQ\.js$/;

interface Adapter {
  readonly queue: Queue;
}

/**
 * Returns a function that extends each copy of bull-board that has been loaded since its last call. A queue has no
 * reference to its adapter, so this searches the module cache.
 * @param queuePrototype that of the queues that have the layer
 */
export function pausedTabRestorer(queuePrototype: Queue): () => void {
  const extended = new WeakSet<object>();
  return () => {
    const { cache } = createRequire(process.execPath);
    for (const file of Object.keys(cache).filter((name) => ADAPTER_FILE.test(name))) {
      const exported = cache[file]?.exports as
        { BullMQAdapter?: { prototype: object } } | undefined;
      const prototype = exported?.BullMQAdapter?.prototype;
      if (prototype === undefined || extended.has(prototype)) continue;
      extended.add(prototype);
      const original = Object.getOwnPropertyDescriptor(prototype, "hasPausedState");
      // Earlier releases always show the tab.
      if (original === undefined) continue;
      Object.defineProperty(prototype, "hasPausedState", {
        get(this: Adapter): unknown {
          return (
            Object.prototype.isPrototypeOf.call(queuePrototype, this.queue) ||
            original.get?.call(this)
          );
        },
      });
    }
  };
}
