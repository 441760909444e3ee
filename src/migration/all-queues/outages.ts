// Recognizes that Redis or the mesh is unavailable, which a command can wait out.
import { setTimeout as sleep } from "node:timers/promises";
import { errorCode, isErrorReply } from "../../platform/redis/error-reply.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";

/** A server that is starting or failing over replies with one of these. */
const TRANSIENT_REPLIES = new Set(
  "LOADING BUSY READONLY MASTERDOWN MOVED ASK TRYAGAIN CLUSTERDOWN".split(" "),
);
/** ioredis has no codes for its own errors. */
const CONNECTION_ERROR = /^(Connection is closed|Command timed out|Stream isn't writeable)/;
const PROBE_INTERVAL_MS = 1_000;
/** Longer than an election. */
const PROBE_PATIENCE_MS = 3_000;

/** The side whose outage has caused the error. Undefined if waiting will not help. */
export function unavailableSide(error: unknown): "Redis" | "the mesh" | undefined {
  if (error instanceof UnavailableError) return error.code === "internal" ? undefined : "the mesh";
  if (isErrorReply(error)) return TRANSIENT_REPLIES.has(errorCode(error)) ? "Redis" : undefined;
  const isLost =
    error instanceof Error && ("syscall" in error || CONNECTION_ERROR.test(error.message));
  return isLost ? "Redis" : undefined;
}

/** Logs when the mesh stops and resumes responding during `work`, whose own calls retry silently. */
export async function watchingMesh<T>(
  probe: () => Promise<unknown>,
  log: (line: string) => void,
  work: () => Promise<T>,
): Promise<T> {
  const stop = new AbortController();
  const { signal } = stop;
  let isWaiting = false;
  const report = (isLate: boolean): void => {
    if (signal.aborted || isLate === isWaiting) return;
    isWaiting = isLate;
    log(isLate ? "waiting for the mesh, which is not responding" : "the mesh is responding again");
  };
  const watch = async (): Promise<void> => {
    while (await sleep(PROBE_INTERVAL_MS, true, { signal }).catch(() => false)) {
      const timer = setTimeout(() => report(true), PROBE_PATIENCE_MS).unref();
      await probe().then(
        () => report(false),
        (error: unknown) => report(error instanceof UnavailableError),
      );
      clearTimeout(timer);
    }
  };
  void watch();
  return work().finally(() => stop.abort());
}
