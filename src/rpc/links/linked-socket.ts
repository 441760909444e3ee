// The client side of a TCP connection with fault injection. Data, FIN and reset all pass through the link's
// gates, so a cut is silent like a real network partition.
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import type { LinkDirection } from "./link-direction.js";
import { LinkGate } from "./link-gate.js";

/** Bytes that a sender may write to a blocked link, roughly a kernel send buffer. */
const SEND_BUFFER_BYTES = 1_048_576;
/** Bytes from the peer that a blocked link holds before reading pauses. */
const RECEIVE_BUFFER_BYTES = 1_048_576;

/** Both directions of a link, seen from the side that opens connections. */
export interface LinkEnds {
  readonly outbound: LinkDirection;
  readonly inbound: LinkDirection;
  /** Whether loss adds retransmission delay. False if whole messages are dropped instead. */
  readonly retransmits: boolean;
}

type Done = (error?: Error | null) => void;

export class LinkedSocket extends Duplex {
  /** As in net.Socket. "connect" is emitted when it becomes false. */
  connecting = true;
  /** As in net.Socket. The keepalive reads them. */
  bytesRead = 0;
  bytesWritten = 0;
  readonly #outboundGate: LinkGate;
  readonly #inboundGate: LinkGate;
  #raw: Socket | undefined;
  #connectCallbacks: (() => void)[] = [];
  #idleTimer: NodeJS.Timeout | undefined;
  #hasReceivedFin = false;

  private constructor({ outbound, inbound, retransmits }: LinkEnds) {
    super({ allowHalfOpen: false });
    this.#outboundGate = new LinkGate(outbound, retransmits);
    this.#inboundGate = new LinkGate(inbound, retransmits);
  }

  /** Wraps an established connection. */
  static wrap(raw: Socket, ends: LinkEnds): LinkedSocket {
    const socket = new LinkedSocket(ends);
    socket.#attach(raw);
    socket.#markConnected();
    return socket;
  }

  /** Calls `open` once the link allows a connection. */
  static dial(open: () => Promise<Socket>, ends: LinkEnds): LinkedSocket {
    const socket = new LinkedSocket(ends);
    const adopt = (raw: Socket): void => {
      if (socket.destroyed) return void raw.destroy();
      socket.#attach(raw);
      socket.#markConnected();
    };
    socket.#handshake(() => {
      if (!socket.destroyed) open().then(adopt, (error: unknown) => socket.destroy(error as Error));
    });
    return socket;
  }

  get remoteAddress(): string | undefined {
    return this.#raw?.remoteAddress;
  }

  get remotePort(): number | undefined {
    return this.#raw?.remotePort;
  }

  setNoDelay(noDelay?: boolean): this {
    this.#raw?.setNoDelay(noDelay);
    return this;
  }

  setKeepAlive(enable?: boolean, initialDelayMs?: number): this {
    this.#raw?.setKeepAlive(enable, initialDelayMs);
    return this;
  }

  /** As in net.Socket: emits "timeout" after `ms` without traffic. 0 disables it. */
  setTimeout(ms: number, listener?: () => void): this {
    clearTimeout(this.#idleTimer);
    this.#idleTimer = undefined;
    if (ms > 0) {
      this.#idleTimer = setTimeout(() => this.emit("timeout"), ms);
      if (listener !== undefined) this.once("timeout", listener);
    } else if (listener !== undefined) this.off("timeout", listener);
    return this;
  }

  ref(): this {
    this.#raw?.ref();
    return this;
  }

  unref(): this {
    this.#raw?.unref();
    return this;
  }

  /**
   * Does not wait for the FIN to arrive, and neither does a kernel. If HTTP/2 wrote during that wait, an internal
   * assertion of Node.js would end the process.
   */
  override _final(done: Done): void {
    this.#onceConnected((raw) => {
      this.#outboundGate.send(0, () => raw.end());
      done();
    });
  }

  override _read(): void {
    if (this.#inboundGate.heldBytes <= RECEIVE_BUFFER_BYTES) this.#raw?.resume();
  }

  override _destroy(error: Error | null, done: Done): void {
    this.setTimeout(0);
    this.#connectCallbacks = [];
    this.#inboundGate.clear();
    this.#closeRaw();
    done(error);
  }

  /** Simulates SYN and SYN-ACK, so a cut in either direction prevents the connection. */
  #handshake(onConnected: () => void): void {
    this.#outboundGate.send(0, () => this.#inboundGate.send(0, onConnected));
  }

  #markConnected(): void {
    this.connecting = false;
    this.emit("connect");
    for (const callback of this.#connectCallbacks.splice(0)) callback();
  }

  #onceConnected(use: (raw: Socket) => void): void {
    const raw = this.#raw;
    if (this.connecting || raw === undefined) {
      this.#connectCallbacks.push(() => this.#onceConnected(use));
    } else use(raw);
  }

  #attach(raw: Socket): void {
    this.#raw = raw;
    raw.on("data", (chunk: Buffer) => this.#handleData(raw, chunk));
    raw.on("end", () => {
      this.#hasReceivedFin = true;
      this.#inboundGate.send(0, () => this.push(null));
    });
    raw.on("error", (error) => {
      this.#inboundGate.send(0, () => this.destroy(error));
    });
    raw.on("close", () => {
      // After a FIN, let the reader drain the stream.
      if (!this.#hasReceivedFin) this.#inboundGate.send(0, () => this.destroy());
    });
  }

  #handleData(raw: Socket, chunk: Buffer): void {
    if (this.destroyed) return;
    this.#inboundGate.send(chunk.length, () => {
      this.#idleTimer?.refresh();
      this.bytesRead += chunk.length;
      if (!this.push(chunk)) raw.pause();
      else if (raw.isPaused() && this.#inboundGate.heldBytes <= RECEIVE_BUFFER_BYTES) raw.resume();
    });
    if (this.#inboundGate.heldBytes > RECEIVE_BUFFER_BYTES) raw.pause();
  }

  override _writev(writes: { readonly chunk: Buffer }[], done: Done): void {
    const chunks = writes.map(({ chunk }) => chunk);
    const bytes = chunks.reduce((sum, chunk) => sum + chunk.length, 0);
    this.bytesWritten += bytes;
    this.#onceConnected((raw) => {
      this.#idleTimer?.refresh();
      if (this.#outboundGate.isOpen) {
        writeAll(raw, chunks, done);
        return;
      }
      let isDone = false;
      const doneOnce: Done = (error) => {
        if (!isDone) done(error);
        isDone = true;
      };
      this.#outboundGate.send(bytes, () => writeAll(raw, chunks, doneOnce));
      if (this.#outboundGate.heldBytes <= SEND_BUFFER_BYTES) doneOnce();
    });
  }

  /**
   * Closes the underlying connection. If the link is cut, the peer notices only after it heals. It then gets a
   * reset, as from a host that has forgotten the connection.
   */
  #closeRaw(): void {
    const raw = this.#raw;
    if (raw === undefined || raw.destroyed || this.#outboundGate.isOpen) {
      this.#outboundGate.clear();
      raw?.destroy();
      return;
    }
    raw.pause();
    raw.unref();
    if (this.#outboundGate.link.isCut) {
      this.#outboundGate.clear();
      this.#outboundGate.send(0, () => raw.resetAndDestroy());
    } else this.#outboundGate.send(0, () => raw.destroy());
  }
}

/**
 * Casts for HTTP/2, TLS and ioredis. Their types require net.Socket, but they use only the members implemented
 * here.
 */
export function asSocket(stream: LinkedSocket): Socket {
  return stream as Duplex as Socket;
}

function writeAll(raw: Socket, chunks: readonly Buffer[], done: Done): void {
  const last = chunks.length - 1;
  if (last > 0) raw.cork();
  chunks.forEach((chunk, index) => {
    if (index === last) raw.write(chunk, done);
    else raw.write(chunk);
  });
  if (last > 0) raw.uncork();
}
