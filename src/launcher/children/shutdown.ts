// Shutdown signals and time limits.
import { setTimeout as sleep } from "node:timers/promises";
import type { Config } from "../../platform/config/schema.js";

// Stop timeouts for each component. A child enforces its own timeout first, and `up` kills it if that fails.

/** Allowance for flushing spans to an unresponsive trace collector. */
const SPAN_FLUSH_MS = 1_000;
const NODE_CLEANUP_MS = 5_000 + SPAN_FLUSH_MS;
export const GATEWAY_STOP_MS = 5_000 + SPAN_FLUSH_MS;
export const REDIS_STOP_MS = 12_000;
/** How much longer `up` waits than the child's own timeout. */
export const MARGIN_MS = 2_000;

export function nodeStopMs({ worker }: Config): number {
  return worker.stopGraceMs + worker.threads.abortGraceMs + NODE_CLEANUP_MS;
}

// A command that started a mesh stops it on Ctrl+C, on SIGTERM, or when npm exits.

/** Signals within this interval count as one, because npm forwards the terminal's Ctrl+C. */
const SIGNAL_DEBOUNCE_MS = 500;
const PARENT_POLL_MS = 1_000;

/** Resolves on the first stop request, and calls `onSecondSignal` on the second. */
export function waitForStopSignal(onSecondSignal: () => void): Promise<undefined> {
  return new Promise((resolve) => {
    let firstAtMs: number | undefined;
    const onSignal = (): void => {
      if (firstAtMs === undefined) {
        firstAtMs = performance.now();
        resolve(undefined);
      } else if (performance.now() - firstAtMs > SIGNAL_DEBOUNCE_MS) {
        onSecondSignal();
      }
    };
    process.on("SIGINT", onSignal);
    process.on("SIGTERM", onSignal);
    process.on("SIGHUP", onSignal);
    void waitForNpmExit().then(() => resolve(undefined));
  });
}

// `npm start` execs this process in place of npm's shell, so the parent is npm. The mesh must not outlive a
// killed npm.
async function waitForNpmExit(): Promise<void> {
  const { ppid } = process;
  if (process.env["npm_lifecycle_event"] === undefined) return new Promise(() => undefined);
  while (process.ppid === ppid) await sleep(PARENT_POLL_MS, undefined, { ref: false });
}
