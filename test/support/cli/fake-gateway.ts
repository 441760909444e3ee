// A fake gateway that returns scripted responses and records requests.
import { once } from "node:events";
import { createServer, type Server } from "node:http";

export interface RecordedRequest {
  readonly line: string;
  readonly body: unknown;
  /** The `authorization` header. */
  readonly authorization: string | undefined;
}

export class FakeGateway {
  readonly requests: RecordedRequest[] = [];
  readonly #server: Server;

  private constructor(
    respond: (line: string, requests: readonly RecordedRequest[]) => readonly [number, unknown],
  ) {
    this.#server = createServer((request, response) => {
      const chunks: Buffer[] = [];
      request.on("data", (chunk: Buffer) => chunks.push(chunk));
      request.on("end", () => {
        const text = Buffer.concat(chunks).toString();
        const line = `${request.method ?? ""} ${request.url ?? ""}`;
        const body = text === "" ? undefined : (JSON.parse(text) as unknown);
        this.requests.push({ line, body, authorization: request.headers.authorization });
        const [status, responseBody] = respond(line, this.requests);
        response.writeHead(status, { "content-type": "application/json" });
        response.end(JSON.stringify(responseBody));
      });
    });
  }

  static async start(
    respond: (line: string, requests: readonly RecordedRequest[]) => readonly [number, unknown],
  ): Promise<FakeGateway> {
    const gateway = new FakeGateway(respond);
    gateway.#server.listen(0, "127.0.0.1");
    await once(gateway.#server, "listening");
    return gateway;
  }

  get url(): string {
    const address = this.#server.address();
    if (address === null || typeof address === "string")
      throw new Error("the fake gateway is not listening");
    return `http://127.0.0.1:${address.port}`;
  }

  close(): void {
    this.#server.close();
  }
}
