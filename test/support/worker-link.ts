// An HTTP proxy between an application and the nodes that can cut its connections. As with TCP, data sent
// during a cut arrives after it, and neither side sees a close until then. It can also reset the connections
// and reject new ones, as a restarting load balancer does.
import { once } from "node:events";
import { createServer, type IncomingMessage, type Server } from "node:http";
import { connect, type Socket } from "node:net";

/** "up" is towards the nodes, and "down" towards the worker. */
const DIRECTIONS = ["up", "down"] as const;
export type Direction = (typeof DIRECTIONS)[number];

export class WorkerLink {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  /** Events held back by a cut, in order. Undefined if that direction is not cut. */
  readonly #held: Record<Direction, (() => void)[] | undefined> = {
    up: undefined,
    down: undefined,
  };
  #isRejecting = false;
  /** If set, connections to any other address hang, as behind a firewall. */
  allowedAddress: string | undefined;

  private constructor(server: Server) {
    this.#server = server;
    server.on("connect", (request: IncomingMessage, worker: Socket) => {
      this.#track(worker.setNoDelay());
      if (request.url !== (this.allowedAddress ?? request.url)) return;
      if (this.#isRejecting) worker.resetAndDestroy();
      else this.#deliver("up", () => this.#relay(request.url ?? "", worker));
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
    if (address === null || typeof address === "string")
      throw new Error("the proxy is not listening");
    return { grpc_proxy: `http://127.0.0.1:${address.port}`, no_grpc_proxy: "", no_proxy: "" };
  }

  cut(directions: readonly Direction[] = DIRECTIONS): void {
    for (const direction of directions) this.#held[direction] ??= [];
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
    for (const direction of DIRECTIONS) {
      const held = this.#held[direction] ?? [];
      this.#held[direction] = undefined;
      for (const action of held) action();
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
    this.#track(node.setNoDelay());
    node.once("connect", () => {
      this.#deliver("down", () => worker.write("HTTP/1.1 200 Connection established\r\n\r\n"));
    });
    this.#forward("up", worker, node);
    this.#forward("down", node, worker);
  }

  #forward(direction: Direction, from: Socket, to: Socket): void {
    from.on("data", (chunk: Buffer) => this.#deliver(direction, () => to.write(chunk)));
    from.on("end", () => this.#deliver(direction, () => to.end()));
    from.on("close", () => this.#deliver(direction, () => to.end()));
  }

  #track(socket: Socket): void {
    this.#sockets.add(socket);
    socket.on("error", () => undefined);
    socket.on("close", () => this.#sockets.delete(socket));
  }

  #deliver(direction: Direction, action: () => void): void {
    const held = this.#held[direction];
    if (held === undefined) action();
    else held.push(action);
  }
}
