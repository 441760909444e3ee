// The queues that a worker's application owns, as far as its hello shows.
import { DEFAULT_QUEUE } from "../../contract/input/identifiers.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";

/** For a worker that lists no queues: those of its types, if it declares a queue for any. Otherwise empty. */
export function declaredQueuesOf({ queues, types, defaults }: WorkerHello): string[] {
  const named = (defaults?.items ?? []).map(({ queue }) => queue).filter((queue) => queue !== "");
  if (queues.length > 0 || named.length === 0) return [];
  return [...new Set(named.length < types.length ? [...named, DEFAULT_QUEUE] : named)];
}
