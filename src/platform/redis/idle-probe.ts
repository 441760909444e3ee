// Pings a connection that receives nothing. A hung server, a dead machine or an outage leaves sockets open, so a
// subscriber would otherwise wait forever, or until the server's next retransmission.
import type { Redis } from "ioredis";
import { closeAfterOutage } from "../network/outage-watch.js";
import { repeat } from "../timers/repeat.js";

/** With the default command timeout, a connection is replaced before retransmissions back off beyond 3 s. */
const PROBE_EVERY_MS = 2_000;

/**
 * The client needs a `socketTimeout`, which an unanswered ping triggers.
 * @returns a function that stops the probes
 */
export function probeWhenIdle(client: Redis, everyMs = PROBE_EVERY_MS): () => void {
  let bytesRead = 0;
  let isPinging = false;
  const finishPing = (): void => {
    isPinging = false;
    ({ bytesRead } = client.stream);
  };
  return repeat(() => {
    if (client.status !== "ready") return;
    const isIdle = client.stream.bytesRead === bytesRead;
    ({ bytesRead } = client.stream);
    if (!isIdle) return;
    // A long command timeout must not prolong an outage.
    if (isPinging) void closeAfterOutage(client.stream);
    else client.ping().then(finishPing, finishPing);
    isPinging = true;
  }, everyMs);
}
