// Replaces a silent connection when an outage ends. Its retransmission timer has backed off, so it would stay
// silent for up to as long as the outage lasted. A slow link or a busy peer causes the same silence, and Node.js
// exposes no TCP state to distinguish them. New connections do: only after an outage do they suddenly become fast.
import type { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { dial } from "./dial.js";

const PROBE_INTERVAL_MS = 1_000;
const PROBE_TIMEOUT_MS = 10_000;
/** A probe that lost a packet takes longer than this, because a SYN is first resent after a second. */
const SLOW_PROBE_MS = 900;
/** The queue of a saturated link does not shrink by this factor while an upload continues. */
const RECOVERY_FACTOR = 8;

const watched = new WeakSet<Socket>();

/** Call it for a connection whose response is overdue. The watch stops when the connection receives anything. */
export function closeAfterOutage(socket: Socket, probe = timeToConnectMs): void {
  if (watched.has(socket)) return;
  watched.add(socket);
  void watch(socket, probe).finally(() => watched.delete(socket));
}

async function watch(socket: Socket, probe: typeof timeToConnectMs): Promise<void> {
  const { remoteAddress: host, remotePort: port, bytesRead } = socket;
  if (host === undefined || port === undefined) return;
  const isSilent = (): boolean => !socket.destroyed && socket.bytesRead === bytesRead;
  let slowestMs = 0;
  while (isSilent()) {
    const probeMs = await probe(host, port);
    const hasRecovered = slowestMs > SLOW_PROBE_MS && probeMs * RECOVERY_FACTOR < slowestMs;
    if (hasRecovered && isSilent())
      socket.destroy(new Error("the connection stalled in an outage"));
    slowestMs = Math.max(slowestMs, probeMs);
    // A slow success may be the end of the outage, which the next probe confirms.
    if (probeMs <= SLOW_PROBE_MS || probeMs === PROBE_TIMEOUT_MS)
      await sleep(PROBE_INTERVAL_MS, undefined, { ref: false });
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
