// HTTP/2 keepalive that works on slow links. A ping or its acknowledgement can wait behind megabytes of
// data, so any received byte counts as a sign of life. grpc-js has no such option.
import type { Http2Session } from "node:http2";
import type { Socket } from "node:net";
import { ChannelCredentials } from "@grpc/grpc-js";

/** A client closes the connection if a ping is unanswered and nothing else arrives for this long. */
const SILENCE_MS = 2_000;
/** A server that is receiving a request sends something this often. */
const RECEIPT_MS = 500;
/** For grpc-js, which closes a connection after this time whatever arrives. */
export const PING_TIMEOUT_MS = 120_000;

type ConnectorArguments = Parameters<ChannelCredentials["_createSecureConnector"]>;
type Connector = ReturnType<ChannelCredentials["_createSecureConnector"]>;
type PingCallback = (error: Error | null, durationMs: number, payload: Buffer) => void;

/** Credentials are the only part of a channel that sees its sockets. */
export class WatchedCredentials extends ChannelCredentials {
  readonly #inner: ChannelCredentials;

  constructor(inner: ChannelCredentials) {
    super();
    this.#inner = inner;
  }

  override _isSecure(): boolean {
    return this.#inner._isSecure();
  }

  override _equals(other: ChannelCredentials): boolean {
    return other instanceof WatchedCredentials && this.#inner._equals(other.#inner);
  }

  override _createSecureConnector(...args: ConnectorArguments): Connector {
    const inner = this.#inner._createSecureConnector(...args);
    return {
      connect: async (raw) => {
        const connected = await inner.connect(raw);
        // grpc-js starts the session as soon as this resolves.
        setImmediate(closeIfSilent, connected.socket);
        return connected;
      },
      waitForReady: () => inner.waitForReady(),
      getCallCredentials: () => inner.getCallCredentials(),
      destroy: () => inner.destroy(),
    };
  }
}

function closeIfSilent(socket: Socket): void {
  const session = sessionOf(socket);
  if (session === undefined) return;
  const ping = session.ping.bind(session) as (callback: PingCallback) => boolean;
  session.ping = ((callback: PingCallback): boolean => {
    let { bytesRead } = socket;
    const check = (): void => {
      if (socket.bytesRead === bytesRead) socket.destroy();
      ({ bytesRead } = socket);
    };
    // After a stall of this process, the socket is read before the peer is blamed.
    const timer = setInterval(() => setImmediate(check), SILENCE_MS).unref();
    return ping((...result) => {
      clearInterval(timer);
      callback(...result);
    });
  }) as Http2Session["ping"];
}

/** Node.js keeps it under a private symbol, whose name differs between versions. A test checks this. */
function sessionOf(socket: Socket): Http2Session | undefined {
  return Object.getOwnPropertySymbols(socket)
    .map((symbol) => Reflect.get(socket, symbol) as Partial<Http2Session> | null | undefined)
    .find((value): value is Http2Session => typeof value?.goaway === "function");
}

/**
 * The server's half: during a slow upload it would otherwise be silent. It widens the window by one
 * byte, because a WINDOW_UPDATE needs no acknowledgement and every peer accepts it.
 */
export function acknowledgeUploads(session: Http2Session, windowBytes: number): void {
  let last = { bytesRead: 0, bytesWritten: 0, windowBytes };
  const timer = setInterval(() => {
    if (session.destroyed) return;
    const { bytesRead, bytesWritten } = session.socket;
    const isUploading = bytesRead - last.bytesRead > 1_024 && bytesWritten === last.bytesWritten;
    last = { bytesRead, bytesWritten, windowBytes: last.windowBytes + (isUploading ? 1 : 0) };
    if (isUploading) session.setLocalWindowSize(last.windowBytes);
  }, RECEIPT_MS).unref();
  session.once("close", () => clearInterval(timer));
}
