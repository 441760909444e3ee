// Makes grpc-js connect to nodes with `dial`, and keep the connections alive with `closeIfSilent`. It has no hook
// for either, so this wraps private methods. The library is pinned and bundled, and tests check the effects.
import type { ClientHttp2Session } from "node:http2";
import type { Socket } from "node:net";
import { type ChannelOptions, experimental } from "@grpc/grpc-js";
import { SubchannelPool } from "@grpc/grpc-js/build/src/subchannel-pool.js";
import { Http2SubchannelConnector } from "@grpc/grpc-js/build/src/transport.js";
import { joinHostPort } from "../../contract/input/host-port.js";
import { dial, dialPath } from "../../platform/network/dial.js";
import { http } from "../../platform/network/http.js";
import { closeIfSilent } from "./keepalive.js";
import { explainPlaintextFailure, explainTlsFailure, recordAttempt } from "./tls-mismatch.js";

/** The channel option that selects this behavior. Other channels of the process are not affected. */
export const NODE_CONNECTION = "taskmesh.node_connection";
/** A channel option that replaces the ping interval. Its value is a function, which is called after each ping. */
export const PING_INTERVAL = "taskmesh.ping_interval_ms";

/** Enough for the handshakes on a link with a round trip of several seconds. gRPC then starts again. */
const DIAL_TIMEOUT_MS = 20_000;
const DEFAULT_PORT = 443;
/** As in grpc-js. */
const POOL_CLEANUP_MS = 10_000;
/** HTTP/2 never reuses a stream ID, and has 2 ** 31. A connection is replaced well before that. */
const MAX_STREAM_ID = 2 ** 30;

type Connect = Http2SubchannelConnector["connect"];
type Transport = Awaited<ReturnType<Connect>>;
type SecureConnector = Parameters<Connect>[1];

interface ConnectorInternals {
  readonly channelTarget: experimental.GrpcUri;
  createSession(
    connected: { readonly socket: Socket },
    address: experimental.SubchannelAddress,
    options: ChannelOptions,
  ): Promise<Transport>;
}

interface TransportInternals {
  readonly session: ClientHttp2Session;
  /** Closes the connection gracefully, and makes the channel open another. */
  reportDisconnectToOwner(tooManyPings: boolean): void;
}

type DnsResolverClass = Parameters<typeof experimental.registerResolver>[1];

export function installNodeConnections(): void {
  leaveNamesUnresolved();
  shareCleanupTimer();
  const { prototype } = Http2SubchannelConnector;
  const connect = Reflect.get(prototype, "connect");
  prototype.connect = function (address, secureConnector, options) {
    if (options[NODE_CONNECTION] !== 1)
      return connect.call(this, address, secureConnector, options);
    const { channelTarget } = this as unknown as ConnectorInternals;
    return connectToNode(channelTarget, address, secureConnector, options);
  };
}

/** Each channel has its own pool of connections, and each pool would wake the process with its own timer. */
function shareCleanupTimer(): void {
  const pools = new Set<SubchannelPool>();
  let timer: NodeJS.Timeout | undefined;
  const cleanUp = (): void => {
    for (const pool of pools) {
      pool.unrefUnusedSubchannels();
      const byTarget = Reflect.get(pool, "pool") as Record<string, readonly unknown[]>;
      if (Object.values(byTarget).every(({ length }) => length === 0)) pools.delete(pool);
    }
    if (pools.size === 0) clearInterval(timer);
  };
  SubchannelPool.prototype.ensureCleanupTask = function () {
    if (pools.size === 0) timer = setInterval(cleanUp, POOL_CLEANUP_MS).unref();
    pools.add(this);
  };
}

/** `dial` resolves a name for each attempt, and does not depend on DNS for a name that it knows. */
function leaveNamesUnresolved(): void {
  // This resolver differs from the system's, and is chosen on purpose.
  if (process.env["GRPC_NODE_USE_ALTERNATIVE_RESOLVER"] === "true") return;
  const sample = experimental.createResolver({ scheme: "dns", path: "localhost" }, () => true, {});
  const DnsResolver = sample.constructor as DnsResolverClass;
  experimental.registerResolver(
    "dns",
    class extends DnsResolver {
      constructor(...args: ConstructorParameters<DnsResolverClass>) {
        super(...args);
        const [target, , options] = args;
        if (options[NODE_CONNECTION] !== 1) return;
        const port = experimental.splitHostPort(target.path)?.port ?? DEFAULT_PORT;
        Object.assign(this, { lookup: (host: string) => Promise.resolve([{ host, port }]) });
      }
    },
  );
}

async function connectToNode(
  target: experimental.GrpcUri,
  address: experimental.SubchannelAddress,
  secureConnector: SecureConnector,
  options: ChannelOptions,
): Promise<Transport> {
  const handshake = async (socket: Socket): Promise<Transport> => {
    const tunnelTarget: unknown = options["grpc.http_connect_target"];
    if (typeof tunnelTarget === "string")
      await openTunnel(socket, tunnelTarget, options["grpc.http_connect_creds"]);
    const secured = await secureConnector.connect(socket).catch((error: unknown) => {
      throw explainTlsFailure(error);
    });
    // A connector holds the session of one attempt.
    const connector = new Http2SubchannelConnector(target) as unknown as ConnectorInternals;
    const startMs = performance.now();
    const transport = await connector
      .createSession(secured, address, options)
      .catch((error: unknown) => {
        throw secured.secure ? error : explainPlaintextFailure(error);
      });
    const internals = transport as unknown as TransportInternals;
    closeIfSilent(internals.session, secured.socket, performance.now() - startMs);
    retireWhenUsedUp(internals);
    const intervalMs = options[PING_INTERVAL] as (() => number) | undefined;
    if (intervalMs !== undefined)
      Object.defineProperty(transport, "keepaliveTimeMs", { get: intervalMs });
    return transport;
  };
  const signal = closingSignalOf(secureConnector);
  await secureConnector.waitForReady();
  if ("path" in address) return handshake(await dialPath(address.path));
  try {
    const transport = await dial(address, {
      handshake,
      timeoutMs: DIAL_TIMEOUT_MS,
      signal,
      ref: false,
    });
    recordAttempt(target.path);
    return transport;
  } catch (error) {
    if (!signal.aborted) recordAttempt(target.path, error);
    throw error;
  }
}

/** Without stream IDs, every call would fail, and grpc-js would keep the connection. */
function retireWhenUsedUp(transport: TransportInternals): void {
  const { session } = transport;
  const request = session.request.bind(session);
  session.request = (...args) => {
    const stream = request(...args);
    // The stream's headers must be sent before the GOAWAY.
    if ((stream.id ?? 0) >= MAX_STREAM_ID)
      setImmediate(() => transport.reportDisconnectToOwner(false));
    return stream;
  };
}

const closingSignals = new WeakMap<SecureConnector, AbortSignal>();

/** A channel that closes notifies only the connector of its credentials. */
function closingSignalOf(secureConnector: SecureConnector): AbortSignal {
  const known = closingSignals.get(secureConnector);
  if (known !== undefined) return known;
  const closing = new AbortController();
  const destroy = secureConnector.destroy.bind(secureConnector);
  secureConnector.destroy = () => {
    closing.abort();
    destroy();
  };
  closingSignals.set(secureConnector, closing.signal);
  return closing.signal;
}

/** Asks the HTTP proxy at the other end of the socket to connect it to the target. */
function openTunnel(socket: Socket, target: string, login: unknown): Promise<void> {
  const { host = "", port = DEFAULT_PORT } =
    experimental.splitHostPort(target.replace(/^[^:/]+:(\/\/[^/]*\/)?/, "")) ?? {};
  const path = joinHostPort(host, port);
  const authorization =
    typeof login === "string"
      ? { "proxy-authorization": `Basic ${Buffer.from(login).toString("base64")}` }
      : {};
  const headers = { host: path, ...authorization };
  return new Promise((resolve, reject) => {
    http
      .request({ method: "CONNECT", path, headers, createConnection: () => socket })
      .on("connect", ({ statusCode }, _, head) => {
        if (head.length > 0) socket.unshift(head);
        if (statusCode === 200) resolve();
        else reject(new Error(`the proxy rejected ${path} with status ${statusCode}`));
      })
      .on("error", reject)
      .end();
  });
}
