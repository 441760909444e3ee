// Opens ioredis's connections with `dial`, so that they wait neither for retransmissions nor for DNS.
import { AbstractConnector } from "ioredis";
import { once } from "node:events";
import { Socket } from "node:net";
import {
  connect as connectTls,
  type ConnectionOptions,
  createSecureContext,
  type SecureContext,
} from "node:tls";
import type { HostPort } from "../../contract/input/host-port.js";
import { dial, dialPath } from "../network/dial.js";

/** The options of an ioredis client, which can change between connections. */
interface Target extends HostPort {
  /** A Unix socket, which takes precedence. */
  readonly path?: string;
  readonly family?: number;
  readonly tls?: ConnectionOptions | undefined;
  readonly connectTimeout: number;
  readonly disconnectTimeout: number;
}

/** The reason for an interruption that is not a failure. */
const DISCONNECTED = new Error("Connection is closed.");

let shared: { readonly settings: string; readonly context: SecureContext } | undefined;

/** Creating a context costs about as much as the handshake, and a process reconnects many clients together. */
function withSharedContext(tls: ConnectionOptions): ConnectionOptions {
  // Copying reads the certificate files.
  const options = { ...tls };
  const settings = JSON.stringify({ ...options, host: "", port: 0, servername: "" });
  if (shared?.settings !== settings) shared = { settings, context: createSecureContext(options) };
  return { secureContext: shared.context, ...options };
}

export class ServerConnector extends AbstractConnector {
  readonly #target: Target;
  #dialing: AbortController | undefined;
  #socket: Socket | undefined;

  constructor(target: unknown) {
    super((target as Target).disconnectTimeout);
    this.#target = target as Target;
  }

  override connect(): Promise<Socket> {
    this.connecting = true;
    return this.connectTo(this.#target, this.#target.tls);
  }

  override disconnect(): void {
    this.#dialing?.abort(DISCONNECTED);
    // It would wait for a socket to close that is already closed.
    if (this.#socket?.destroyed === false) super.disconnect();
    this.connecting = false;
  }

  /** Fails the connection, or the attempt in flight. */
  protected fail(error: Error): void {
    this.#dialing?.abort(error);
    this.#socket?.destroy(error);
  }

  /** Returns a destroyed socket on failure. After a rejection, ioredis would not apply its retry strategy. */
  protected async connectTo(server: HostPort, tls: ConnectionOptions | undefined): Promise<Socket> {
    const { host, port } = server;
    const { path, family, connectTimeout: timeoutMs } = this.#target;
    this.#dialing?.abort(DISCONNECTED);
    const { signal } = (this.#dialing = new AbortController());
    const handshake = async (socket: Socket): Promise<Socket> => {
      if (tls === undefined) return socket;
      const secured = connectTls({ host, ...withSharedContext(tls), socket });
      await once(secured, "secureConnect");
      return secured;
    };
    // ioredis listens for errors only from a later tick.
    const record = (error: unknown): void => {
      if (error !== DISCONNECTED) this.firstError = error as Error;
    };
    Reflect.deleteProperty(this, "firstError");
    try {
      this.stream = await (path
        ? dialPath(path).then(handshake)
        : dial({ host, port }, { handshake, timeoutMs, signal, family }));
      this.stream.on("error", record);
      if (signal.aborted) this.stream.destroy();
    } catch (error) {
      record(error);
      this.stream = new Socket().destroy();
    }
    return (this.#socket = this.stream);
  }
}
