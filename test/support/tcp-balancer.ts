// A round-robin TCP balancer without health checks. It can restart, limit connections and simulate a slow link.
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { Transform } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { freePorts } from "./free-ports.js";

export interface BalancerLimits {
  /** A connection is reset once it has carried this many bytes in one direction. */
  readonly maxBytes?: number;
  readonly maxAgeMs?: number;
  /** Bandwidth limit for each direction of each connection. */
  readonly bitsPerSecond?: number;
}

const PACKET_BYTES = 4_096;

export class TcpBalancer {
  readonly #server = createServer({ noDelay: true }, (client) => this.#relay(client));
  readonly #sockets = new Set<Socket>();
  /** The number of connections accepted, and the number reset for exceeding a limit. */
  readonly counts = { accepted: 0, limited: 0 };

  private constructor(
    readonly port: number,
    readonly backendPorts: readonly number[],
    readonly limits: BalancerLimits,
  ) {}

  static async start(
    backendPorts: readonly number[],
    limits: BalancerLimits = {},
    port?: number,
  ): Promise<TcpBalancer> {
    const balancer = new TcpBalancer(port ?? (await freePorts(1))[0] ?? 0, backendPorts, limits);
    await balancer.listen();
    return balancer;
  }

  get address(): string {
    return `127.0.0.1:${this.port}`;
  }

  async listen(): Promise<void> {
    await once(this.#server.listen(this.port, "127.0.0.1"), "listening");
  }

  /** Closes the port and every connection, as a killed process does. */
  stop(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  async restart(downMs: number): Promise<void> {
    this.stop();
    await sleep(downMs);
    await this.listen();
  }

  #relay(client: Socket): void {
    const port = this.backendPorts[this.counts.accepted++ % this.backendPorts.length] ?? 0;
    const backend = connect({ port, host: "127.0.0.1", noDelay: true });
    const cut = (): void => {
      if (!client.destroyed) this.counts.limited += 1;
      client.destroy();
      backend.destroy();
    };
    const { maxAgeMs } = this.limits;
    const timer = maxAgeMs === undefined ? undefined : setTimeout(cut, maxAgeMs);
    for (const [from, to] of [
      [client, backend],
      [backend, client],
    ] as const) {
      this.#sockets.add(from);
      from.on("error", () => to.destroy());
      from.on("close", () => {
        clearTimeout(timer);
        this.#sockets.delete(from);
        to.destroySoon();
      });
      from.pipe(this.#createLimiter(cut)).pipe(to);
    }
  }

  #createLimiter(cut: () => void): Transform {
    const { maxBytes = Infinity, bitsPerSecond } = this.limits;
    let bytes = 0;
    let freeAtMs = 0;
    const pace = async (stream: Transform, chunk: Buffer, rate: number): Promise<void> => {
      freeAtMs = Math.max(freeAtMs, performance.now());
      for (let offset = 0; offset < chunk.length; offset += PACKET_BYTES) {
        const packet = chunk.subarray(offset, offset + PACKET_BYTES);
        freeAtMs += (packet.length * 8_000) / rate;
        await sleep(Math.max(0, freeAtMs - performance.now()));
        stream.push(packet);
      }
    };
    return new Transform({
      transform(chunk: Buffer, _encoding, done) {
        bytes += chunk.length;
        if (bytes > maxBytes) cut();
        else if (bitsPerSecond === undefined) done(null, chunk);
        else void pace(this, chunk, bitsPerSecond).then(() => done());
      },
    });
  }
}
