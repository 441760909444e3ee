// Aligns `machineMs` in the connection thread with the application's thread. In Bun and Deno, each thread's
// `hrtime` has its own origin.
//
// Invariant: the connection thread's clock is never ahead. It sets the deadlines that the application checks, so an
// error can only make a lease or a start permit expire early.
import { MessageChannel, type MessagePort } from "node:worker_threads";
import { machineMs, shiftMachineClock } from "../../worker/attempts/builtins.js";

/** The lag is at most one round trip. Sampling continues until a round trip is this short. */
const MAX_LAG_MS = 5;
const SAMPLE_INTERVAL_MS = 250;

/** Responds on `port1` with this thread's time, until it is closed. Pass `port2` to `followClock`. */
export function serveClock(): MessageChannel {
  const channel = new MessageChannel();
  channel.port1.on("message", () => channel.port1.postMessage(machineMs()));
  return channel;
}

/** Resolves after the first sample. From then on, the clock only moves forward. */
export function followClock(port: MessagePort): Promise<void> {
  let sentAtMs = 0;
  let minShiftMs = -Infinity;
  const requestSample = (): void => {
    sentAtMs = machineMs();
    port.postMessage("time");
  };
  return new Promise((resolve) => {
    port.on("message", (remoteMs: number) => {
      const receivedAtMs = machineMs();
      shiftMachineClock(Math.max(minShiftMs, remoteMs - receivedAtMs));
      minShiftMs = 0;
      if (receivedAtMs - sentAtMs > MAX_LAG_MS) setTimeout(requestSample, SAMPLE_INTERVAL_MS);
      resolve();
    });
    requestSample();
  });
}
