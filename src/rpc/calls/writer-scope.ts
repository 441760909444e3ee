// Lets a write name the running attempt whose code makes it, and wait if a full Redis has no room even for that.
import { performance } from "node:perf_hooks";
import { MEMORY_RETRY_MS, WRITER_FIELD } from "../../contract/worker-protocol.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { toClientError, UnavailableError } from "./client-errors.js";
import { type WriterScope, writerTracker } from "./writer-tracker.js";

/** A wait for memory starts a new episode if none has started for this long. */
const EPISODE_GAP_MS = 30 * MEMORY_RETRY_MS;

/** The writes of a scope share a pause, so that they resume in order. */
const pauses = new WeakMap<WriterScope, Promise<unknown>>();

export function isOverloaded(error: unknown): boolean {
  const cause = toClientError(error);
  return cause instanceof UnavailableError && cause.code === "overloaded";
}

/** Whether running attempts have used up the reserve of a full Redis. */
export function isReserveExhausted(error: unknown): boolean {
  const cause = toClientError(error);
  return cause instanceof UnavailableError && cause.field === WRITER_FIELD;
}

/**
 * Calls `send` synchronously, unless earlier writes of the scope are waiting.
 * @param during wraps each pause
 */
export function writeIn<T>(
  scope: WriterScope | undefined,
  send: (writer?: Writer) => Promise<T>,
  during?: (pause: Promise<unknown>) => Promise<unknown>,
): Promise<T> {
  return scope === undefined ? send() : sendUntilAdmitted(scope, send, during);
}

async function sendUntilAdmitted<T>(
  scope: WriterScope,
  send: (writer?: Writer) => Promise<T>,
  during = (pause: Promise<unknown>) => pause,
): Promise<T> {
  for (;;) {
    const pause = pauses.get(scope);
    if (pause !== undefined) await during(pause);
    const { writer } = scope;
    try {
      return await send(writer);
    } catch (error) {
      if (isReserveExhausted(error)) startPause(scope);
      else if (!isOverloaded(error)) throw error;
      else if (!(await hasOtherWriter(scope, writer))) {
        writerTracker.rejections += 1;
        throw error;
      }
    }
  }
}

async function hasOtherWriter(scope: WriterScope, rejected: Writer | undefined): Promise<boolean> {
  await scope.onRejected?.();
  const { writer } = scope;
  if (writer === undefined) return false;
  return writer.taskId !== rejected?.taskId || writer.fence !== rejected.fence;
}

function startPause(scope: WriterScope): void {
  if (pauses.has(scope)) return;
  const pause = scope.waitForMemory().finally(() => pauses.delete(scope));
  pauses.set(scope, pause);
}

/** Returns a function to call at every wait for memory. It calls `report` for the first wait of each episode. */
export function oncePerEpisode(report: () => void): () => void {
  let lastWaitMs = -Infinity;
  return () => {
    const previousMs = lastWaitMs;
    lastWaitMs = performance.now();
    if (lastWaitMs - previousMs > EPISODE_GAP_MS) report();
  };
}
