// A node's gRPC server: binds, bounds and stops; what it serves is given to it.
import type { Http2Server } from "node:http2";
import {
  Server,
  ServerCredentials,
  type ServerOptions,
  ServerInterceptingCall,
  type ServerInterceptor,
  status,
} from "@grpc/grpc-js";
import { joinHostPort } from "../../../contract/input/host-port.js";
import type { CarriedResponse } from "../../../rpc/transport/call-stream.js";
import { BindFailed, PortTaken } from "../../../rpc/transport/errors.js";
import {
  DEFAULT_SHUTDOWN_GRACE_MS,
  FLOW_WINDOW_BYTES,
  MAX_MESSAGE_BYTES,
} from "../../../rpc/transport/fixed-limits.js";
import { acknowledgeUploads, PING_TIMEOUT_MS } from "../../../rpc/transport/keepalive.js";
import type { CertificateWatch } from "../../../security/tls/certificate-watch.js";
import { NodeServerCredentials } from "../../../security/tls/grpc-credentials.js";
import { type CallGateOptions, gateOfCalls } from "./call-gate.js";
import { CARRIED_PATHS, carriedStatus } from "./carried-calls.js";
import { readable } from "./readable-requests.js";
import type { ServedService } from "../../../rpc/transport/caller-identity.js";

export interface GrpcServerOptions {
  readonly host: string;
  /** 0: any free port. */
  readonly port: number;
  readonly services: readonly ServedService[];
  /** Adds what comes with a definition of its own, such as health and reflection. */
  readonly extend?: readonly ((server: Server) => void)[];
  /** Default: no TLS. */
  readonly certificates?: CertificateWatch | undefined;
  /** Asks who calls, and lets through what he may. Default: everybody may do everything. */
  readonly gate?: CallGateOptions | undefined;
  /** Default 64 MiB. */
  readonly maxMessageBytes?: number;
  /** Told how each call ended. Default: nobody wants to know. */
  readonly onCall?: CallListener | undefined;
}

export interface GrpcServer {
  readonly host: string;
  readonly port: number;
  /** host:port, as other nodes call it. */
  readonly address: string;
  /**
   * Takes no new calls, waits up to `graceMs` (default 5 s) for those under way, then ends them.
   * A second call resolves with the first.
   */
  close(graceMs?: number): Promise<void>;
}

/** Listens; throws PortTaken or BindFailed. */
export async function createGrpcServer(options: GrpcServerOptions): Promise<GrpcServer> {
  const { host, certificates, gate, onCall } = options;
  const server = new Server({
    ...serverOptions(options.maxMessageBytes ?? MAX_MESSAGE_BYTES),
    interceptors: [
      ...(onCall === undefined ? [] : [countingCalls(onCall)]),
      // Behind the count, which is told of what is refused here.
      ...(gate === undefined ? [] : [gateOfCalls(gate)]),
    ],
  });
  widenFlowWindow(server);
  for (const service of options.services) {
    const { definition, implementation } = readable(service);
    server.addService(definition, implementation);
  }
  for (const add of options.extend ?? []) add(server);
  const credentials =
    certificates === undefined
      ? ServerCredentials.createInsecure()
      : new NodeServerCredentials(certificates);
  const port = await bind(server, host, options.port, credentials);
  let closing: Promise<void> | undefined;
  return {
    host,
    port,
    address: joinHostPort(host, port),
    close: (graceMs = DEFAULT_SHUTDOWN_GRACE_MS) => (closing ??= shutDown(server, graceMs)),
  };
}

function serverOptions(maxMessageBytes: number): ServerOptions {
  return {
    "grpc.max_receive_message_length": maxMessageBytes,
    "grpc.max_send_message_length": maxMessageBytes,
    // Frees what a peer left behind that vanished without closing its connection.
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": PING_TIMEOUT_MS,
    // A channel of one node to another carries long streams and calls side by side.
    "grpc.max_concurrent_streams": 10_000,
  };
}

/**
 * grpc-js applies `grpc-node.flow_control_window` to clients only, so this wraps a private method.
 * The library is pinned and bundled, and a test checks the window that a client sees.
 */
function widenFlowWindow(server: Server): void {
  const internals = server as unknown as {
    createHttp2Server(credentials: ServerCredentials): Http2Server;
  };
  const create = internals.createHttp2Server.bind(server);
  internals.createHttp2Server = (credentials) => {
    const http2 = create(credentials);
    http2.updateSettings({ initialWindowSize: FLOW_WINDOW_BYTES });
    return http2.on("session", (session) => {
      session.setLocalWindowSize(FLOW_WINDOW_BYTES);
      acknowledgeUploads(session, FLOW_WINDOW_BYTES);
    });
  };
}

function bind(
  server: Server,
  host: string,
  port: number,
  credentials: ServerCredentials,
): Promise<number> {
  return new Promise((resolve, reject) => {
    server.bindAsync(joinHostPort(host, port), credentials, (error, boundPort) => {
      if (error === null) {
        resolve(boundPort);
        return;
      }
      server.forceShutdown();
      // gRPC keeps nothing of the system's error but its text.
      const taken = error.message.includes("EADDRINUSE");
      reject(taken ? new PortTaken(host, port, error) : new BindFailed(host, port, error));
    });
  });
}

function shutDown(server: Server, graceMs: number): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(() => {
      server.forceShutdown();
      resolve();
    }, graceMs);
    server.tryShutdown(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}

// Counts the gRPC calls of a server by how they ended, whoever ends them. Only methods that are served are
// seen here, which bounds their number.

/**
 * @param path /package.Service/Method
 * @param code name of the status, such as "OK"
 */
export type CallListener = (path: string, code: string) => void;

/** Tells `ended` of each call once: as it was answered, or CANCELLED where its caller was gone before. */
function countingCalls(ended: CallListener): ServerInterceptor {
  return ({ path }, call) => {
    const carriedPath = CARRIED_PATHS.get(path);
    let isOver = false;
    const over = (code: status): void => {
      if (!isOver) ended(path, status[code]);
      isOver = true;
    };
    return new ServerInterceptingCall(call, {
      // Comes after every end of a call, too.
      start: (next) => next({ onCancel: () => over(status.CANCELLED) }),
      sendMessage: (message: unknown, next) => {
        if (carriedPath !== undefined) {
          const code = carriedStatus(message as CarriedResponse<unknown>);
          if (code !== undefined) ended(carriedPath, code);
        }
        next(message);
      },
      sendStatus: (answer, next) => {
        over(answer.code);
        next(answer);
      },
    });
  };
}
