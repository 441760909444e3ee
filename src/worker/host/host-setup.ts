// Setup that the handler host and pool threads share.
import { getPriority, setPriority } from "node:os";
import type { HandlerSpans } from "../../platform/tracing/handler-spans.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";

const MAX_NICENESS = 19;

/** Leaves CPU time for the node's own thread, which renews leases and votes. */
export function raiseNiceness(increment: number): void {
  // Only Linux has a priority for each thread. Elsewhere this would slow down the whole node.
  if (process.platform === "linux") setPriority(Math.min(MAX_NICENESS, getPriority() + increment));
}

/** Calls `onSignal` in place of `process.kill` when a handler signals this process, its parent or its group. */
export function interceptOwnSignals(
  onSignal: (pid: number, signal?: string | number) => never,
): void {
  const kill = process.kill.bind(process);
  process.kill = (pid, signal) => {
    const targetsThisProcess =
      pid === process.pid || pid === process.ppid || pid === 0 || pid === -process.pid;
    return signal === 0 || !targetsThisProcess ? kill(pid, signal) : onSignal(pid, signal);
  };
}

/** Loads OpenTelemetry only if it is used. */
export async function loadHandlerSpans(tracing: TracingSubject): Promise<HandlerSpans> {
  const { openHandlerSpans } = await import("../../platform/tracing/handler-spans.js");
  return openHandlerSpans(tracing);
}
