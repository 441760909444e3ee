// Hosts a node or gateway in this process. It reports the startup result to `up` over IPC. It stops the
// component once, with a timeout, on a signal or when the parent exits.
import { logField, type Logger } from "../../platform/telemetry/logger.js";
import { exitLineOf, reasonLineOf } from "../../tooling/exit.js";
import type { ChildMessage } from "./child-message.js";
import { maintainHeapHeadroom } from "./heap-headroom.js";

/** A node or gateway that runs until it is stopped. */
export interface RunningComponent {
  stop(): Promise<void>;
}

export interface HostOptions {
  readonly start: () => Promise<RunningComponent>;
  readonly logger: Logger;
  /** The process exits forcibly if stopping takes longer than this. */
  readonly stopTimeoutMs: number;
}

/** Starts the component and runs it until a stop is requested, then exits the process. */
export async function hostComponent(options: HostOptions): Promise<void> {
  const { logger } = options;
  maintainHeapHeadroom();
  const isSupervised = process.send !== undefined;
  // The parent may have exited while this process was loading, before any listener was attached.
  if (isSupervised && !process.connected) process.exit(0);
  process.on("uncaughtException", (error) => {
    const line = exitLineOf(error);
    // If the user can fix the error, log it without a stack trace.
    if (line !== undefined) logger.fatal(line);
    else logger.fatal({ [logField.error]: error }, "stopped by an unhandled error");
    void notifyParent({ kind: "failed", exitLine: reasonLineOf(error) }).then(() =>
      process.exit(1),
    );
  });
  const stopRequested = new Promise<string>((resolve) => {
    process.on("SIGTERM", () => resolve("SIGTERM"));
    process.on("disconnect", () => resolve("the parent process exited"));
    // Ctrl+C reaches every process in the terminal. Under `up`, the parent handles it.
    process.on("SIGINT", () => {
      if (!isSupervised) resolve("SIGINT");
    });
  });
  let running: RunningComponent;
  try {
    const startup = options.start();
    const first = await Promise.race([startup, stopRequested.then(() => undefined)]);
    // A stop was requested during startup, so there is nothing to shut down gracefully.
    if (first === undefined) process.exit(0);
    running = first;
  } catch (error) {
    await notifyParent({ kind: "failed", exitLine: reasonLineOf(error) });
    // Under `up`, the parent prints the error.
    if (isSupervised) process.exit(1);
    throw error;
  }
  await notifyParent({ kind: "started" });
  const reason = await stopRequested;
  logger.info({ reason }, "stopping");
  setTimeout(() => {
    logger.error("graceful shutdown timed out; forcing exit");
    process.exit(1);
  }, options.stopTimeoutMs).unref();
  await running.stop();
  process.exit(0);
}

function notifyParent(message: ChildMessage): Promise<void> {
  return new Promise((resolve) => {
    if (process.send === undefined || !process.connected) resolve();
    else process.send(message, () => resolve());
  });
}
