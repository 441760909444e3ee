// Limits concurrent steps as an application does.
import { runInThisContext } from "node:vm";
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

/** The same code in a package. */
const libraryLimiter = runInThisContext(`(${limiter.toString()})`, {
  filename: "/node_modules/limiter/index.js",
}) as typeof limiter;

/** One limiter for each process, as a module-level constant is. */
export function moduleLimiter(size: number): (process: Process) => Limit {
  const limiters = new WeakMap<Process, Limit>();
  return (process) => {
    if (!limiters.has(process)) limiters.set(process, libraryLimiter(size));
    return limiters.get(process) as Limit;
  };
}
