// A proxy between a mesh and Redis that breaks the connection after a script has run but before its response
// arrives.
import { once } from "node:events";
import { connect, createServer, type Server, type Socket } from "node:net";
import type { RedisServer } from "./redis-server.js";

const SCRIPT = /EVAL(SHA)?\r\n/;

export class RedisProxy {
  readonly #server: Server;
  readonly #redis: RedisServer;
  /** Number of responses dropped so far. */
  lostResponses = 0;
  #responsesToLose = 0;
  #textToMatch = "";
  readonly #sockets = new Set<Socket>();

  private constructor(server: Server, redis: RedisServer) {
    this.#server = server;
    this.#redis = redis;
    server.on("connection", (client) => this.#relay(client));
  }

  static async start(redis: RedisServer): Promise<RedisProxy> {
    const server = createServer();
    const proxy = new RedisProxy(server, redis);
    server.listen(0, "127.0.0.1");
    await once(server, "listening");
    return proxy;
  }

  get url(): string {
    const address = this.#server.address();
    if (address === null || typeof address === "string")
      throw new Error("the proxy is not listening");
    return `redis://127.0.0.1:${address.port}`;
  }

  /** Lets the next `count` scripts whose call contains `text` run, but breaks the connection instead of responding. */
  loseResponses(count: number, text = ""): void {
    this.#textToMatch = text;
    this.#responsesToLose += count;
  }

  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  #relay(client: Socket): void {
    const redis = connect({ host: "127.0.0.1", port: this.#redis.port });
    let isScriptInFlight = false;
    client.on("data", (chunk: Buffer) => {
      isScriptInFlight ||=
        SCRIPT.test(chunk.toString("latin1")) && chunk.includes(this.#textToMatch);
      redis.write(chunk);
    });
    redis.on("data", (chunk: Buffer) => {
      if (isScriptInFlight && this.#responsesToLose > 0) {
        this.#responsesToLose -= 1;
        this.lostResponses += 1;
        client.destroy();
        return;
      }
      isScriptInFlight = false;
      client.write(chunk);
    });
    for (const [socket, other] of [
      [client, redis],
      [redis, client],
    ] as const) {
      this.#sockets.add(socket);
      socket.on("error", () => undefined);
      socket.on("close", () => {
        this.#sockets.delete(socket);
        other.destroy();
      });
    }
  }
}
