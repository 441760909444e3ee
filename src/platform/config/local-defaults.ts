// The defaults in which the mesh of `taskmesh up` differs from production: a failing task dies within seconds, and
// the example handlers run.
import type { Config } from "./schema.js";

export const LOCAL_DEFAULTS = [
  { path: ["retries", "maxAttempts"], value: 3 },
  { path: ["retries", "backoff", "maxMs"], value: 60_000 },
  { path: ["worker", "builtinTypes"], value: true },
] as const;

/** Passes those settings on to a node or gateway, which has the defaults of production. */
export function localEnvironment({ retries, worker }: Config): Record<string, string> {
  return {
    TASKMESH_RETRIES_MAX_ATTEMPTS: String(retries.maxAttempts),
    TASKMESH_RETRIES_BACKOFF_MAX_MS: String(retries.backoff.maxMs),
    TASKMESH_WORKER_BUILTIN_TYPES: String(worker.builtinTypes),
  };
}
