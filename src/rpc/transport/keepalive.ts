// HTTP/2 keepalive that works on slow links. A ping or its acknowledgement can wait behind megabytes of
// data, so any received byte counts as a sign of life. grpc-js has no such option.
import type { Http2Session, Http2Stream } from "node:http2";
import type { Socket } from "node:net";
import { closeAfterOutage } from "../../platform/network/outage-watch.js";
import { repeat } from "../../platform/timers/repeat.js";
import { FLOW_WINDOW_BYTES, SLOWEST_BYTES_PER_MS } from "./fixed-limits.js";

/** A client closes the connection if a ping is not acknowledged and nothing else arrives for this long. */
const SILENCE_TIMEOUT_MS = 2_000;
/** A peer that has recently been slow gets longer, because a new connection would cost it a handshake. */
const SILENCE_PER_RESPONSE_TIME = 4;
const MAX_SILENCE_MS = 8_000;
const SLOWNESS_HALF_LIFE_MS = 15_000;
/** A server that is receiving a request sends something this often. */
const UPLOAD_ACK_INTERVAL_MS = 500;
/** The ping timeout for grpc-js, which closes the connection after this time even if other data arrives. */
export const PING_TIMEOUT_MS = 120_000;

type PingCallback = (error: Error | null, durationMs: number, payload: Buffer) => void;

/**
 * The client side of the keepalive.
 * @param handshakeMs the duration of the HTTP/2 handshake, which is the first estimate of the round trip
 */
export function closeIfSilent(session: Http2Session, socket: Socket, handshakeMs: number): void {
  const ping = session.ping.bind(session) as (callback: PingCallback) => boolean;
  let deliveredBytes = 0;
  let roundTripMs = handshakeMs;
  let allowance = { ms: 0, atMs: 0 };
  const allowedMs = (): number =>
    allowance.ms * 2 ** ((allowance.atMs - performance.now()) / SLOWNESS_HALF_LIFE_MS);
  const recordResponse = (durationMs: number): void => {
    const ms = Math.min(MAX_SILENCE_MS, SILENCE_PER_RESPONSE_TIME * durationMs);
    allowance = { ms: Math.max(ms, allowedMs()), atMs: performance.now() };
  };
  recordResponse(handshakeMs);
  session.ping = ((callback: PingCallback): boolean => {
    const { bytesWritten } = socket;
    let { bytesRead } = socket;
    let silentMs = 0;
    const limitMs = Math.max(allowedMs(), 2 * roundTripMs);
    const check = (): void => {
      silentMs = socket.bytesRead === bytesRead ? silentMs + SILENCE_TIMEOUT_MS : 0;
      ({ bytesRead } = socket);
      // Node.js reads nothing while a write waits for space in the socket's buffer.
      const sendingBytes = Math.min(FLOW_WINDOW_BYTES, socket.bytesWritten - deliveredBytes);
      if (silentMs > limitMs + sendingBytes / SLOWEST_BYTES_PER_MS) socket.destroy();
      else if (silentMs > limitMs) void closeAfterOutage(socket);
    };
    // After a stall of this process, read the socket before concluding that the peer is silent.
    const timer = setInterval(() => setImmediate(check), SILENCE_TIMEOUT_MS).unref();
    return ping((error, durationMs, payload) => {
      clearInterval(timer);
      deliveredBytes = bytesWritten;
      roundTripMs = Math.min(roundTripMs, durationMs);
      recordResponse(durationMs);
      callback(error, durationMs, payload);
    });
  }) as Http2Session["ping"];
}

/**
 * The server side of the keepalive. A server would otherwise be silent during a slow upload. It widens the flow
 * control window by one byte, because a WINDOW_UPDATE needs no acknowledgement and every peer accepts it.
 */
export function acknowledgeUploads(session: Http2Session, windowBytes: number): void {
  let last = { bytesRead: 0, bytesWritten: 0, windowBytes };
  let openStreams = 0;
  session.on("stream", (stream: Http2Stream) => {
    openStreams += 1;
    stream.once("close", () => (openStreams -= 1));
  });
  const stop = repeat(() => {
    // Most connections of a large fleet have no stream, and reading a socket's counters is slow.
    if (openStreams === 0 || session.destroyed) return;
    const { bytesRead, bytesWritten } = session.socket;
    const isUploading = bytesRead - last.bytesRead > 1_024 && bytesWritten === last.bytesWritten;
    last = { bytesRead, bytesWritten, windowBytes: last.windowBytes + (isUploading ? 1 : 0) };
    if (isUploading) session.setLocalWindowSize(last.windowBytes);
  }, UPLOAD_ACK_INTERVAL_MS);
  session.once("close", stop);
}
