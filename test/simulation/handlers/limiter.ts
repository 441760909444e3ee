// Limits concurrent steps as an application does.
import type { Process } from "./simulated-task.js";

export type Limit = <Value>(work: () => Promise<Value>) => Promise<Value>;

/** A first-in, first-out limit on concurrent work. */
export function limiter(size: number): Limit {
  const waiting: (() => void)[] = [];
  let free = size;
  return async (work) => {
    if (free > 0) free -= 1;
    else await new Promise<void>((resolve) => waiting.push(resolve));
    try {
      return await work();
    } finally {
      if (waiting.length === 0) free += 1;
      waiting.shift()?.();
    }
  };
}

/** One limiter for each process, as a module-level constant is. */
export function moduleLimiter(size: number): (process: Process) => Limit {
  const limiters = new WeakMap<Process, Limit>();
  return (process) => {
    if (!limiters.has(process)) limiters.set(process, limiter(size));
    return limiters.get(process) as Limit;
  };
}
