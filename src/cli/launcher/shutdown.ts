// Shutdown signals and time limits.
import { setTimeout as sleep } from "node:timers/promises";
import type { Config } from "../../platform/config/schema.js";

// How long each part of the mesh may take to stop, in one place: the process itself gives up first,
// then `up` kills it.

/** What a collector of traces that does not answer may take. */
const LAST_SPANS_MS = 1_000;
const AFTER_GRACE_MS = 5_000 + LAST_SPANS_MS;
const GATEWAY_STOP_MS = 5_000 + LAST_SPANS_MS;
const REDIS_STOP_MS = 12_000;
/** What `up` waits longer than the child gives itself. */
const MARGIN_MS = 2_000;

export interface StopLimits {
  readonly nodeMs: number;
  readonly gatewayMs: number;
  readonly redisMs: number;
  readonly marginMs: number;
}

/** Bounds of a stop under this configuration. */
export function stopLimits(config: Config): StopLimits {
  return {
    nodeMs: config.worker.stopGraceMs + config.worker.threads.abortGraceMs + AFTER_GRACE_MS,
    gatewayMs: GATEWAY_STOP_MS,
    redisMs: REDIS_STOP_MS,
    marginMs: MARGIN_MS,
  };
}

// When a command that started a mesh is told to stop it: Ctrl+C, SIGTERM, or npm gone.

/** Signals closer together than this are one: npm passes on the Ctrl+C that the terminal sent, too. */
const SAME_SIGNAL_MS = 500;
const PARENT_POLL_MS = 1_000;

/** Resolves at the first request to stop; `again` is called at the second. */
export function stopSignal(again: () => void): Promise<undefined> {
  return new Promise((resolve) => {
    let firstAtMs: number | undefined;
    const onSignal = (): void => {
      if (firstAtMs === undefined) {
        firstAtMs = performance.now();
        resolve(undefined);
      } else if (performance.now() - firstAtMs > SAME_SIGNAL_MS) {
        again();
      }
    };
    process.on("SIGINT", onSignal);
    process.on("SIGTERM", onSignal);
    process.on("SIGHUP", onSignal);
    void whenNpmIsGone().then(() => resolve(undefined));
  });
}

// `npm start` execs this process in the place of npm's shell, so the parent is npm. When npm is
// killed outright, the mesh must not stay behind.
async function whenNpmIsGone(): Promise<void> {
  const { ppid } = process;
  if (process.env["npm_lifecycle_event"] === undefined) return new Promise(() => undefined);
  while (process.ppid === ppid) await sleep(PARENT_POLL_MS, undefined, { ref: false });
}
