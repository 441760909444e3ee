// An ioredis connector that injects link faults into Redis connections. Connections to sentinels bypass the
// link.
import { AbstractConnector } from "ioredis";
import type { Socket } from "node:net";
import { ServerConnector } from "../../platform/redis/server-connector.js";
import { asSocket, LinkedSocket, type LinkEnds } from "./linked-socket.js";

type Emitter = Parameters<AbstractConnector["connect"]>[0];

export type RedisConnectorClass = new (
  target: unknown,
  primary?: AbstractConnector,
) => AbstractConnector;

/** The class to give ioredis as `Connector`. */
export function redisConnector(ends: LinkEnds): RedisConnectorClass {
  return class LinkedRedisConnector extends AbstractConnector {
    readonly #inner: AbstractConnector;
    #linked: LinkedSocket | undefined;

    constructor(target: unknown, primary?: AbstractConnector) {
      super((target as { readonly disconnectTimeout: number }).disconnectTimeout);
      this.#inner = primary ?? new ServerConnector(target);
    }

    override connect(emitter: Emitter): Promise<Socket> {
      const linked = (this.#linked = LinkedSocket.dial(() => this.#open(emitter), ends));
      // With TLS, ioredis waits for this event instead of "connect".
      linked.once("connect", () => linked.emit("secureConnect"));
      linked.once("error", (error) => (this.firstError = error));
      return Promise.resolve((this.stream = asSocket(linked)));
    }

    /** With sentinels, rejects a server that is not the primary. */
    override check(info: unknown): boolean {
      return this.#inner.check(info);
    }

    override disconnect(): void {
      super.disconnect();
      // The close of an established connection must pass through the link.
      if (this.#linked?.connecting === true) this.#inner.disconnect();
    }

    async #open(emitter: Emitter): Promise<Socket> {
      const socket = await this.#inner.connect(emitter);
      if (!socket.destroyed) return socket;
      throw this.#inner.firstError ?? new Error("Connection is closed.");
    }
  };
}
