// An HTTP proxy between an application and the nodes that can cut its connections. As with TCP, data sent
// during a cut arrives after it, and neither side sees a close until then. It can also reset the connections
// and reject new ones, as a restarting load balancer does.
import { once } from "node:events";
import { createServer, type IncomingMessage, type Server } from "node:http";
import { connect, type Socket } from "node:net";

/** "up" is towards the nodes, and "down" towards the worker. */
const WAYS = ["up", "down"] as const;
export type Way = (typeof WAYS)[number];

export class WorkerLink {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  /** Events held back by a cut, in order. Undefined if that direction is not cut. */
  readonly #held: Record<Way, (() => void)[] | undefined> = { up: undefined, down: undefined };
  #isRejecting = false;
  /** A firewall: connections to any other address hang. Default: none. */
  allowedAddress: string | undefined;

  private constructor(server: Server) {
    this.#server = server;
    server.on("connect", (request: IncomingMessage, worker: Socket) => {
      this.#keep(worker.setNoDelay());
      if (request.url !== (this.allowedAddress ?? request.url)) return;
      if (this.#isRejecting) worker.resetAndDestroy();
      else this.#pass("up", () => this.#relay(request.url ?? "", worker));
    });
  }

  static async start(): Promise<WorkerLink> {
    const server = createServer();
    const link = new WorkerLink(server);
    server.listen(0, "127.0.0.1");
    await once(server, "listening");
    return link;
  }

  /** Environment variables that route a process's gRPC through this link. */
  get environment(): NodeJS.ProcessEnv {
    const address = this.#server.address();
    if (address === null || typeof address === "string") throw new Error("the proxy is not listening");
    return { grpc_proxy: `http://127.0.0.1:${address.port}`, no_grpc_proxy: "", no_proxy: "" };
  }

  cut(ways: readonly Way[] = WAYS): void {
    for (const way of ways) this.#held[way] ??= [];
  }

  /** Resets both sides of every connection. To the nodes, this looks like a crash of the worker. */
  reset(): void {
    for (const socket of this.#sockets) {
      // libuv cannot reset a socket that is shutting down.
      if (socket.connecting || !socket.writable) socket.destroy();
      else socket.resetAndDestroy();
    }
  }

  /** Resets every connection, and rejects new ones until `heal`. */
  lockOut(): void {
    this.#isRejecting = true;
    this.reset();
  }

  heal(): void {
    this.#isRejecting = false;
    for (const way of WAYS) {
      const held = this.#held[way] ?? [];
      this.#held[way] = undefined;
      for (const act of held) act();
    }
  }

  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  /** @param address host:port of a node */
  #relay(address: string, worker: Socket): void {
    // The worker has disconnected in the meantime.
    if (worker.destroyed) return;
    const { hostname, port } = new URL(`http://${address}`);
    const node = connect(Number(port), hostname);
    this.#keep(node.setNoDelay());
    node.once("connect", () => {
      this.#pass("down", () => worker.write("HTTP/1.1 200 Connection established\r\n\r\n"));
    });
    this.#forward("up", worker, node);
    this.#forward("down", node, worker);
  }

  #forward(way: Way, from: Socket, to: Socket): void {
    from.on("data", (chunk: Buffer) => this.#pass(way, () => to.write(chunk)));
    from.on("end", () => this.#pass(way, () => to.end()));
    from.on("close", () => this.#pass(way, () => to.end()));
  }

  #keep(socket: Socket): void {
    this.#sockets.add(socket);
    socket.on("error", () => undefined);
    socket.on("close", () => this.#sockets.delete(socket));
  }

  #pass(way: Way, act: () => void): void {
    const held = this.#held[way];
    if (held === undefined) act();
    else held.push(act);
  }
}
