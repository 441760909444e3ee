// Asks one Sentinel what it knows about its group.
import type { Redis } from "ioredis";
import { type HostPort, joinHostPort } from "../../contract/input/host-port.js";
import { createClient } from "./client.js";
import type { Credentials, RedisAddress, SentinelGroup } from "./endpoint.js";

/** Another Sentinel of the group. */
interface Peer extends HostPort {
  /** How long it has been considered down, or 0. */
  readonly downForMs: number;
}

export interface GroupView {
  readonly primary: HostPort;
  /** Each failover has a higher epoch, so the view with the highest one is current. */
  readonly epoch: number;
  readonly isFailingOver: boolean;
  readonly downAfterMs: number;
  readonly peers: readonly Peer[];
  readonly replicas: readonly HostPort[];
}

export function addressText({ host, port }: HostPort): string {
  return joinHostPort(host, port);
}

/** Copies plain data, and replaces every `host` field in it. Sentinel may know a machine by name or by address. */
export function renameHosts<T>(value: T, rename: (host: string) => string): T {
  if (Array.isArray(value)) return value.map((item: unknown) => renameHosts(item, rename)) as T;
  if (typeof value !== "object" || value === null) return value;
  const fields = Object.entries(value).map(([name, field]: [string, unknown]) => [
    name,
    name === "host" && typeof field === "string" ? rename(field) : renameHosts(field, rename),
  ]);
  return Object.fromEntries(fields) as T;
}

export function serverEndpoint(credentials: Credentials, server: HostPort): RedisAddress {
  const { username, password, tls } = credentials;
  const url = `${tls === undefined ? "redis" : "rediss"}://${addressText(server)}`;
  return { url, username, password, tls };
}

export function sentinelEndpoint(group: SentinelGroup, sentinel: HostPort): RedisAddress {
  const { sentinelUsername: username, sentinelPassword: password, tls } = group;
  return serverEndpoint({ username, password, tls }, sentinel);
}

/** Connects when it is used, without retries. Connecting and each reply take at most `timeoutMs`. */
export class OnDemandClient {
  readonly #endpoint: RedisAddress;
  readonly #timeoutMs: number;
  #client: Redis | undefined;
  /** The cause of a lost connection. A command's rejection only reports that it closed. */
  #error: Error | undefined;

  constructor(endpoint: RedisAddress, timeoutMs: number) {
    this.#endpoint = endpoint;
    this.#timeoutMs = timeoutMs;
  }

  /** Calls must not overlap. A failure closes the connection. */
  async run<T>(use: (client: Redis) => Promise<T>): Promise<T> {
    try {
      return await use(this.#client?.status === "ready" ? this.#client : await this.#connect());
    } catch (error) {
      this.disconnect();
      throw this.#error ?? error;
    }
  }

  disconnect(): void {
    this.#client?.disconnect();
    this.#client = undefined;
  }

  async #connect(): Promise<Redis> {
    const client = createClient(this.#endpoint, this.#timeoutMs, {
      lazyConnect: true,
      enableReadyCheck: false,
      disableClientInfo: true,
      disconnectTimeout: 0,
      retryStrategy: () => null,
    });
    this.#client = client.on("error", (error: Error) => (this.#error ??= error));
    this.#error = undefined;
    await client.connect();
    return client;
  }
}

/** Runs `use` on a new connection, and closes it. */
export function withClient<T>(
  endpoint: RedisAddress,
  timeoutMs: number,
  use: (client: Redis) => Promise<T>,
): Promise<T> {
  const client = new OnDemandClient(endpoint, timeoutMs);
  return client.run(use).finally(() => client.disconnect());
}

export function askSentinel(
  group: SentinelGroup,
  sentinel: HostPort,
  timeoutMs: number,
): Promise<GroupView> {
  const endpoint = sentinelEndpoint(group, sentinel);
  return withClient(endpoint, timeoutMs, (client) => readView(client, group.name));
}

export async function readView(sentinel: Redis, name: string): Promise<GroupView> {
  // Until a failover has finished, MASTER pairs the new epoch with the old address. The address is read second,
  // so that it is never older than the epoch. An ACL may deny MASTER and REPLICAS, which ordinary clients do not send.
  const [state, address, peers, replicas] = await Promise.all([
    sentinel.call("SENTINEL", "MASTER", name).catch(() => []) as Promise<string[]>,
    sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name),
    sentinel.call("SENTINEL", "SENTINELS", name),
    sentinel.call("SENTINEL", "REPLICAS", name).catch(() => []) as Promise<string[][]>,
  ]);
  const [host, port] = address as [string, string];
  return {
    primary: { host, port: Number(port) },
    epoch: Number(fieldOf(state, "config-epoch")),
    isFailingOver: fieldOf(state, "failover-state") !== "",
    downAfterMs: Number(fieldOf(state, "down-after-milliseconds")),
    peers: (peers as string[][]).map((fields) => ({
      ...addressIn(fields),
      downForMs: Number(fieldOf(fields, "s-down-time")),
    })),
    replicas: replicas.map(addressIn),
  };
}

function addressIn(fields: readonly string[]): HostPort {
  return { host: fieldOf(fields, "ip"), port: Number(fieldOf(fields, "port")) };
}

/** Returns a field of a reply with alternating names and values, or "" if it is missing. */
export function fieldOf(fields: readonly string[], name: string): string {
  return fields.find((_, index) => index % 2 === 1 && fields[index - 1] === name) ?? "";
}
