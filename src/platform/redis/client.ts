// Creates the ioredis client for an endpoint. Only this module maps endpoints to ioredis options.
import { Redis, type RedisOptions } from "ioredis";
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { checkServerIdentity, type ConnectionOptions } from "node:tls";
import type { HostPort } from "../../contract/input/host-port.js";
import type { Credentials, RedisEndpoint, RedisTlsFiles, SentinelGroup } from "./endpoint.js";
import { hideLogin, selectFailureOf } from "./error-reply.js";
import { ServerConnector } from "./server-connector.js";

// ioredis subclasses String, which leaves String.prototype in V8's dictionary mode. Optimized code then
// looks up every string method at run time. Enumerating an object that inherits from it restores fast mode.
for (const _ in Object.create(String.prototype)) break;

export type ClientOptions = Omit<RedisOptions, "replyMapping">;

/**
 * Creates a client that drops its connection if it cannot select the endpoint's database.
 *
 * @param timeoutMs timeout for connecting and for each reply, including those of sentinels
 */
export function createClient(
  endpoint: RedisEndpoint,
  timeoutMs: number,
  options: ClientOptions,
): Redis {
  const clientOptions: ClientOptions = {
    protocol: 2,
    connectTimeout: timeoutMs,
    commandTimeout: timeoutMs,
    disconnectTimeout: timeoutMs,
    ...options,
    ...credentialsOf(endpoint),
    ...(endpoint.tls === undefined ? {} : { tls: tlsOptions(endpoint.tls) }),
  };
  const redis =
    "url" in endpoint
      ? clientFromUrl(endpoint.url, clientOptions)
      : new Redis({ ...sentinelOptions(endpoint, timeoutMs), ...clientOptions });
  // ioredis would continue in database 0, which may hold another mesh. The error is emitted before the client
  // is ready.
  redis.on("error", (error: Error) => {
    hideLogin(error);
    if (selectFailureOf(error) !== undefined) redis.disconnect(true);
  });
  return Object.assign(redis, { setSocketTimeout: closeIfNoReply });
}

/** The members of an ioredis client that implement `socketTimeout`. */
interface SocketTimer extends Pick<Redis, "stream" | "options" | "commandQueue"> {
  socketTimeoutTimer: NodeJS.Timeout | undefined;
}

/**
 * Replaces a private method, whose timer fires before the socket is read. After each stall of its own, a process
 * would drop all its connections and pay for new handshakes.
 */
function closeIfNoReply(this: SocketTimer): void {
  const { stream, options } = this;
  const closeUnlessRead = (): void => {
    if (this.socketTimeoutTimer !== timer) return;
    stream.destroy(new Error(`Socket timeout: no reply within ${options.socketTimeout} ms`));
  };
  const timer = setTimeout(() => setImmediate(closeUnlessRead), options.socketTimeout);
  this.socketTimeoutTimer = timer;
  stream.once("data", () => {
    clearTimeout(timer);
    this.socketTimeoutTimer = undefined;
    if (this.commandQueue.length > 0) closeIfNoReply.call(this);
  });
}

/** The server that a client created from a URL connects to. */
export function addressOf({ options }: Redis): HostPort {
  return { host: options.host ?? "localhost", port: options.port ?? 6_379 };
}

/** Takes effect on the client's next connection. */
export function setAddress({ options }: Redis, { host, port }: HostPort): void {
  options.host = host;
  options.port = port;
}

function clientFromUrl(text: string, options: ClientOptions): Redis {
  const url = new URL(text);
  // If a URL has only one of the two credentials, ioredis overrides the other with an empty string.
  const username = decodeURIComponent(url.username) || (options.username ?? "");
  const password = decodeURIComponent(url.password) || (options.password ?? "");
  url.username = "";
  url.password = "";
  const tls = options.tls ?? (url.protocol === "rediss:" ? {} : undefined);
  const redis = new Redis(url.href, {
    Connector: ServerConnector,
    ...options,
    ...{ username, password, lazyConnect: true },
    ...(tls === undefined ? {} : { tls }),
  });
  if (typeof tls === "object") identifyServer(redis, tls);
  // A failure is also emitted as an "error" event.
  if (options.lazyConnect !== true) redis.connect().catch(() => undefined);
  return redis;
}

/**
 * Sends SNI, which Node.js does not do by default. Cluster nodes often announce IP addresses but share
 * a certificate for the name in the URL, so a certificate may match either.
 */
function identifyServer(redis: Redis, tls: ConnectionOptions): void {
  const urlHost = addressOf(redis).host;
  Object.defineProperty(tls, "servername", {
    enumerable: true,
    get: () => [addressOf(redis).host, urlHost].find(isHostName),
  });
  const check = tls.checkServerIdentity ?? checkServerIdentity;
  tls.checkServerIdentity = (_name, certificate) =>
    check(urlHost, certificate) && check(addressOf(redis).host, certificate);
}

/** SNI must not be an IP address. */
function isHostName(host: string): boolean {
  return isIP(host) === 0;
}

/** ioredis passes the result of `natMap` to tls.connect, which is how a sentinel's primary gets SNI. */
function withServerName(address: string): (HostPort & { readonly servername: string }) | null {
  const colon = address.lastIndexOf(":");
  const host = address.slice(0, colon);
  return isHostName(host)
    ? { host, port: Number(address.slice(colon + 1)), servername: host }
    : null;
}

function sentinelOptions(group: SentinelGroup, timeoutMs: number): ClientOptions {
  const { sentinels, name, database, sentinelUsername, sentinelPassword, tls } = group;
  return {
    sentinels: sentinels.map(({ host, port }) => ({ host, port })),
    name,
    db: database,
    sentinelCommandTimeout: timeoutMs,
    ...(tls === undefined
      ? {}
      : { enableTLSForSentinelMode: true, sentinelTLS: tlsOptions(tls), natMap: withServerName }),
    ...(sentinelUsername === undefined ? {} : { sentinelUsername }),
    ...(sentinelPassword === undefined ? {} : { sentinelPassword }),
  };
}

/** Options for one TLS connection to a server. */
export function tlsOptionsFor({ host, port }: HostPort, files: RedisTlsFiles): ConnectionOptions {
  return { host, port, ...(isHostName(host) ? { servername: host } : {}), ...tlsOptions(files) };
}

/** ioredis copies these options for each connection, so the getters reload the files. */
function tlsOptions({ ca, certificate, key, machineNames = [] }: RedisTlsFiles): ConnectionOptions {
  const options: ConnectionOptions = {
    checkServerIdentity: (host, peer) => {
      const isMachine = (name: string): boolean => checkServerIdentity(name, peer) === undefined;
      return !isHostName(host) && machineNames.some(isMachine)
        ? undefined
        : checkServerIdentity(host, peer);
    },
  };
  for (const [name, file] of Object.entries({ ca, cert: certificate, key })) {
    if (file === undefined) continue;
    Object.defineProperty(options, name, { enumerable: true, get: () => readFileSync(file) });
  }
  return options;
}

function credentialsOf({ username, password }: Credentials): ClientOptions {
  return {
    ...(username === undefined ? {} : { username }),
    ...(password === undefined ? {} : { password }),
  };
}
