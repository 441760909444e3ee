// An ioredis connector that injects link faults into Redis connections. Connections to sentinels bypass the
// link.
import { AbstractConnector } from "ioredis";
import { connect as connectTcp, type Socket } from "node:net";
import { connect as connectTls, type ConnectionOptions } from "node:tls";
import { asSocket, LinkedSocket, type LinkEnds } from "./linked-socket.js";

/** The options that ioredis passes to a connector. */
interface RedisTarget {
  readonly host?: string;
  readonly port?: number;
  readonly family?: number;
  readonly tls?: ConnectionOptions;
  readonly disconnectTimeout: number;
}

type Emitter = Parameters<AbstractConnector["connect"]>[0];

export type RedisConnectorClass = new (
  target: unknown,
  primary?: AbstractConnector,
) => AbstractConnector;

/** The class to give ioredis as `Connector`. */
export function redisConnector(ends: LinkEnds): RedisConnectorClass {
  return class LinkedRedisConnector extends AbstractConnector {
    readonly #target: RedisTarget;
    readonly #primary: AbstractConnector | undefined;

    constructor(target: unknown, primary?: AbstractConnector) {
      const redisTarget = target as RedisTarget;
      super(redisTarget.disconnectTimeout);
      this.#target = redisTarget;
      this.#primary = primary;
    }

    override async connect(emitter: Emitter): Promise<Socket> {
      this.connecting = true;
      this.stream = await this.#dial(emitter);
      this.stream.once("error", (error: Error) => (this.firstError = error));
      return this.stream;
    }

    /** With sentinels, rejects a server that is not the primary. */
    override check(info: unknown): boolean {
      return this.#primary?.check(info) ?? true;
    }

    override disconnect(): void {
      super.disconnect();
      this.#primary?.disconnect();
    }

    async #dial(emitter: Emitter): Promise<Socket> {
      if (this.#primary !== undefined) {
        const primarySocket = await this.#primary.connect(emitter);
        const linked = LinkedSocket.dial(() => primarySocket, ends);
        // With TLS, ioredis waits for this event instead of "connect".
        primarySocket.once("secureConnect", () => linked.emit("secureConnect"));
        return asSocket(linked);
      }
      const { tls, host = "localhost", port = 6_379, family = 0 } = this.#target;
      const linked = LinkedSocket.dial(() => connectTcp({ host, port, family }), ends);
      return tls === undefined ? asSocket(linked) : connectTls({ host, ...tls, socket: linked });
    }
  };
}
