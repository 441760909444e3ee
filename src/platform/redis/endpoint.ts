// Describes a Redis endpoint: a single server by URL, or the primary of a Sentinel group.
import { isIP } from "node:net";
import { unescape } from "node:querystring";
import { type HostPort, joinHostPort, parseHostPort } from "../../contract/input/host-port.js";
import type { Secrets } from "../../contract/input/secret-text.js";
import { maskPassword } from "../config/explain.js";
import type { Config } from "../config/schema.js";

export interface Credentials {
  /** Credentials in the URL take precedence. */
  readonly username?: string | undefined;
  readonly password?: string | undefined;
  /** Client certificate and trusted CAs, if TLS is used. */
  readonly tls?: RedisTlsFiles | undefined;
}

/** PEM files, reloaded for each connection. */
export interface RedisTlsFiles {
  /** Default: the CAs that Node.js trusts. */
  readonly ca?: string | undefined;
  readonly certificate?: string | undefined;
  readonly key?: string | undefined;
  /** A server that is addressed by IP may also present a certificate for one of these names. */
  readonly machineNames?: readonly string[];
}

/** A server addressed directly. */
export interface RedisAddress extends Credentials {
  /** A `redis://` or `rediss://` URL, with optional user, password and database. */
  readonly url: string;
}

/** The current primary of a Sentinel group. */
export interface SentinelGroup extends Credentials {
  readonly sentinels: readonly HostPort[];
  /** Name of the group. */
  readonly name: string;
  readonly database: number;
  /** Credentials for the sentinels. */
  readonly sentinelUsername?: string | undefined;
  readonly sentinelPassword?: string | undefined;
}

export type RedisEndpoint = RedisAddress | SentinelGroup;

type RedisConfig = Pick<Config, "redis"> & Partial<Pick<Config, "mesh">>;

/** Undefined if no Redis is configured. */
export function endpointOf(config: RedisConfig): RedisEndpoint | undefined {
  const { redis } = config;
  const { url, sentinels, username, password, ca, certificate, key } = redis;
  const files = { ca, certificate, key };
  if (url !== undefined) {
    return { url, username, password, ...(url.startsWith("rediss:") ? { tls: files } : {}) };
  }
  if (sentinels.length === 0) return undefined;
  const { name, database, sentinelUsername, sentinelPassword } = redis;
  return {
    sentinels: sentinels.map(toHostPort),
    ...{ name, database, username, password, sentinelUsername, sentinelPassword },
    ...(redis.tls
      ? { tls: redis.supervised ? { ...files, machineNames: machineNamesOf(config) } : files }
      : {}),
  };
}

/**
 * A supervised Redis presents its machine's node certificate. A machine that was added later is missing from
 * `sentinels`, but every node's certificate has the name `node.<mesh>`. A public CA could issue that name to anyone.
 */
function machineNamesOf({ redis, mesh }: RedisConfig): readonly string[] {
  const hosts = redis.sentinels.map((sentinel) => toHostPort(sentinel).host);
  const names = hosts.filter((host) => isIP(host) === 0);
  return mesh === undefined || redis.ca === undefined ? names : [...names, `node.${mesh}`];
}

/** Every configured password, for removing them from messages. */
export function redisPasswordsOf({ redis }: RedisConfig): Secrets {
  const inUrl = redis.url === undefined ? undefined : new URL(redis.url).password;
  const { password, sentinelPassword, extraPassword, extraSentinelPassword } = redis;
  return [
    password,
    sentinelPassword,
    extraPassword,
    extraSentinelPassword,
    inUrl,
    inUrl && unescape(inUrl),
  ];
}

/** Formats the endpoint for display, without its password. */
export function formatEndpoint(endpoint: RedisEndpoint): string {
  if ("url" in endpoint) return maskPassword(endpoint.url);
  const sentinels = endpoint.sentinels.map(({ host, port }) => joinHostPort(host, port));
  return `${endpoint.name} (sentinels ${sentinels.join(", ")})`;
}

/** Formats the endpoint as the subject of a sentence. */
export function describeEndpoint(endpoint: RedisEndpoint): string {
  return `Redis ${"url" in endpoint ? "at" : "of the group"} ${formatEndpoint(endpoint)}`;
}

export function toHostPort(sentinel: string | HostPort): HostPort {
  if (typeof sentinel !== "string") return sentinel;
  const parsed = parseHostPort(sentinel);
  if (parsed === undefined)
    throw new Error(`${sentinel} is not a valid sentinel address but passed config validation`);
  return parsed;
}

/** The prefix of every key and channel of a mesh. The hash tag puts them all in one Redis Cluster slot. */
export function keyPrefix(mesh: string): string {
  return `{tm:${mesh}}:`;
}
