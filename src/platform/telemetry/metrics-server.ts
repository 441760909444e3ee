// Serves GET /metrics for a process that has no other HTTP server. With TLS, clients need a mesh certificate.
import type { IncomingMessage, RequestListener, Server, ServerResponse } from "node:http";
import { createServer as createSecureServer, type Server as SecureServer } from "node:https";
import type { AddressInfo, Socket } from "node:net";
import type { SecureContextOptions } from "node:tls";
import { once } from "node:events";
import { http } from "../network/http.js";
import { Metrics } from "./metrics.js";

/** Enough for Prometheus and occasional manual requests. */
const MAX_CONNECTIONS = 32;
/** Timeout for receiving a request and for sending a response. */
const HTTP_TIMEOUT_MS = 10_000;

export interface MetricsServerOptions {
  readonly host: string;
  /** 0: any free port. */
  readonly port: number;
  /** Returns the metrics in the Prometheus text format. */
  readonly text: () => Promise<string>;
  /** Called if collection fails. The scrape gets a 500 response. */
  readonly onError: (error: unknown) => void;
  /** Returns why a request is forbidden, or undefined if it is not. */
  readonly check: (request: IncomingMessage) => string | undefined;
  /** Default: no TLS. */
  readonly certificates?: MetricsCertificates | undefined;
}

export interface MetricsCertificates {
  /** Returns the current CA, certificate and key. */
  readonly context: () => SecureContextOptions;
  readonly onChange: (listener: () => void) => void;
  /** Returns why the client may not read metrics, or undefined if it may. */
  readonly rejectionReason: (socket: Socket) => string | undefined;
}

export interface MetricsServer {
  readonly port: number;
  /** Also closes connections with requests in flight. */
  close(): Promise<void>;
}

/** Starts listening. Rejects with the system error on failure. */
export async function serveMetrics(options: MetricsServerOptions): Promise<MetricsServer> {
  const { host, port, text, onError, check, certificates } = options;
  let inFlight: Promise<string> | undefined;
  // Concurrent scrapes share one collection.
  const collectShared = (): Promise<string> =>
    (inFlight ??= text().finally(() => {
      inFlight = undefined;
    }));
  const server = createMetricsServer(certificates, (request, response) => {
    const reason = check(request);
    if (reason !== undefined) {
      response.writeHead(403, { "content-type": "text/plain" }).end(`${reason}\n`);
      return;
    }
    respond(request, response, collectShared).catch((error: unknown) => {
      onError(error);
      response.writeHead(500).end("cannot collect metrics; see the log\n");
    });
  });
  server.maxConnections = MAX_CONNECTIONS;
  server.timeout = HTTP_TIMEOUT_MS;
  server.listen(port, host);
  await once(server, "listening");
  return { port: (server.address() as AddressInfo).port, close: () => closeServer(server) };
}

function createMetricsServer(
  certificates: MetricsCertificates | undefined,
  serve: RequestListener,
): Server | SecureServer {
  const timeouts = { requestTimeout: HTTP_TIMEOUT_MS, headersTimeout: HTTP_TIMEOUT_MS };
  if (certificates === undefined) return http.createServer(timeouts, serve);
  const { context, onChange, rejectionReason } = certificates;
  const clientCertOptions = { requestCert: true, rejectUnauthorized: false };
  const server = createSecureServer(
    { ...timeouts, ...context(), ...clientCertOptions },
    (request, response) => {
      const reason = rejectionReason(request.socket);
      if (reason === undefined) serve(request, response);
      else response.writeHead(401).end(`${reason}\n`);
    },
  );
  onChange(() => server.setSecureContext(context()));
  return server;
}

async function respond(
  { method = "", url = "" }: IncomingMessage,
  response: ServerResponse,
  text: () => Promise<string>,
): Promise<void> {
  response.setHeader("content-type", "text/plain; charset=utf-8");
  if (url.split("?", 1)[0] !== "/metrics") {
    response.writeHead(404).end("only GET /metrics is supported\n");
  } else if (method !== "GET" && method !== "HEAD") {
    response.writeHead(405, { allow: "GET, HEAD" }).end("only GET /metrics is supported\n");
  } else {
    const body = await text();
    response.writeHead(200, { "content-type": Metrics.contentType }).end(body);
  }
}

async function closeServer(server: Server | SecureServer): Promise<void> {
  server.close();
  server.closeAllConnections();
  await once(server, "close");
}
