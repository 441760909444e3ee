// A fake gateway that serves scripted mesh overviews for terminal tests. It can be stopped and restarted.
import { once } from "node:events";
import { createServer, type Server, type ServerResponse } from "node:http";
import type { MeshFrame, MeshEvent, MeshNode } from "../../../src/cli/watch/overview-schema.js";

/** A healthy node. */
export function meshNode(id: string, overrides: Partial<MeshNode> = {}): MeshNode {
  const log = { last: 40, durable: 40, commit: 40, applied: 40 };
  const [role, state] = [id === "n1" ? "leader" : "follower", "active"];
  return {
    ...{ id, role, state, silentForMs: null, term: 3, leaseLeftMs: 500, log },
    ...{ running: 2, concurrency: 20 },
    ...overrides,
  };
}

/** A healthy three-node mesh. */
export function meshFrame(overrides: Partial<MeshFrame> = {}): MeshFrame {
  const rates = { submittedPerSecond: 5, completedPerSecond: 4, failedPerSecond: 0 };
  return {
    ...{ id: "lq3k2v1a-1", atMs: Date.UTC(2030, 0, 1), mesh: "taskmesh" },
    ...{ health: { status: "healthy", reasons: [] }, term: 3, leaderId: "n1" },
    nodes: [meshNode("n1"), meshNode("n2"), meshNode("n3")],
    links: [],
    counts: null,
    redis: { connected: true, appliedIndex: 40 },
    rates: { ...rates, entriesPerSecond: 9 },
    ...overrides,
  };
}

export class FakeOverview {
  #server: Server | undefined;
  readonly #streams = new Set<ServerResponse>();
  #port = 0;
  #eventNumber = 1;
  #frame = meshFrame();

  get url(): string {
    return `http://127.0.0.1:${this.#port}`;
  }

  /** Starts listening. After a restart, it uses the same port. */
  async listen(): Promise<void> {
    const server = createServer((request, response) => {
      const { url = "", headers } = request;
      const send = (body: unknown): void => {
        response.writeHead(200, { "content-type": "application/json" });
        response.end(JSON.stringify(body));
      };
      if (url.startsWith("/queues")) send({ queues: [queue] });
      else if (url.startsWith("/statistics")) send({ all: series, queues: { mail: series } });
      else if (headers.accept === "application/json") send({ frame: this.#frame, happenings: [] });
      else {
        response.writeHead(200, { "content-type": "text/event-stream" }).flushHeaders();
        this.#streams.add(response);
      }
    });
    server.listen(this.#port, "127.0.0.1");
    await once(server, "listening");
    const address = server.address();
    if (typeof address === "object" && address !== null) this.#port = address.port;
    this.#server = server;
  }

  /** The number of open event streams. */
  get streamCount(): number {
    return this.#streams.size;
  }

  emitFrame(overrides: Partial<MeshFrame>): void {
    this.#frame = meshFrame(overrides);
    this.#emit("frame", this.#frame);
  }

  emitEvent(text: string): void {
    const meshEvent: MeshEvent = { id: "", atMs: Date.UTC(2030, 0, 1), text };
    this.#emit("happening", meshEvent);
  }

  /** Stops listening and closes every connection. */
  close(): void {
    this.#streams.clear();
    this.#server?.close();
    this.#server?.closeAllConnections();
  }

  #emit(event: string, content: MeshFrame | MeshEvent): void {
    const id = `lq3k2v1a-${(this.#eventNumber += 1)}`;
    const text = `id: ${id}\nevent: ${event}\ndata: ${JSON.stringify({ ...content, id })}\n\n`;
    for (const stream of this.#streams) stream.write(text);
  }
}

const queue = {
  ...{ name: "mail", paused: true },
  counts: { scheduled: 0, pending: 7, running: 1, dead: 0 },
};
const series = { completedPerSecond: [null, 0, 4, 8] };
