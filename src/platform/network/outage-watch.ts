// Replaces a silent connection when an outage ends. Its retransmission timer has backed off, so it would stay
// silent for up to as long as the outage lasted. A slow link or a busy peer causes the same silence, and Node.js
// exposes no TCP state to distinguish them. New connections do: only after an outage do they suddenly become fast.
// Probes are repeated only while they reach nobody, because a busy peer has to accept each one.
import type { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { dial } from "./dial.js";

const PROBE_INTERVAL_MS = 1_000;
const PROBE_TIMEOUT_MS = 10_000;
/** A probe that lost a packet takes longer than this, because a SYN is first resent after a second. */
const SLOW_PROBE_MS = 900;
/** The queue of a saturated link does not shrink by this factor while an upload continues. */
const RECOVERY_FACTOR = 8;

/** What each connection had received when its last watch started. */
const watchedAtBytes = new WeakMap<Socket, number>();

/** Call it for a connection whose response is overdue. Each silence is investigated once. */
export async function closeAfterOutage(socket: Socket, probe = timeToConnectMs): Promise<void> {
  const { remoteAddress: host, remotePort: port, bytesRead } = socket;
  if (host === undefined || port === undefined || watchedAtBytes.get(socket) === bytesRead) return;
  watchedAtBytes.set(socket, bytesRead);
  const isSilent = (): boolean => !socket.destroyed && socket.bytesRead === bytesRead;
  let slowestMs = 0;
  for (let slowSuccesses = 0; slowSuccesses < 2 && isSilent();) {
    const probeMs = await probe(host, port);
    if (probeMs * RECOVERY_FACTOR < slowestMs && isSilent())
      socket.destroy(new Error("the connection stalled in an outage"));
    if (probeMs <= SLOW_PROBE_MS) return;
    slowestMs = Math.max(slowestMs, probeMs);
    // A slow success may be the end of the outage, which the next probe confirms.
    if (probeMs !== PROBE_TIMEOUT_MS) slowSuccesses += 1;
    else await sleep(PROBE_INTERVAL_MS, undefined, { ref: false });
  }
}

/** A failure counts as `PROBE_TIMEOUT_MS`. */
function timeToConnectMs(host: string, port: number): Promise<number> {
  const startMs = performance.now();
  const handshake = (probe: Socket): Promise<number> => {
    probe.destroy();
    return Promise.resolve(performance.now() - startMs);
  };
  return dial({ host, port }, { handshake, timeoutMs: PROBE_TIMEOUT_MS, ref: false }).catch(
    () => PROBE_TIMEOUT_MS,
  );
}
