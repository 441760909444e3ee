// Reads how Redis is deployed right now: its servers, and what each Sentinel knows. It works on demand, so it
// has no connections and no timers while nobody asks.
import type { Redis } from "ioredis";
import type { HostPort } from "../../contract/input/host-port.js";
import { createClient } from "./client.js";
import { isCluster } from "./cluster.js";
import type { RedisAddress, RedisEndpoint, SentinelGroup } from "./endpoint.js";
import { knownSentinels } from "./primary-connector.js";
import { addressText, fieldOf, sentinelEndpoint, serverEndpoint } from "./sentinel.js";

/** How long a read waits for a server. */
const RESPONSE_WAIT_MS = 500;
/** How long the request itself stays open. Until it finishes, later reads do not wait for that server. */
const REQUEST_TIMEOUT_MS = 5_000;
const IDLE_CONNECTION_MS = 60_000;
/** Redis reports a cut link as up for a minute. A working one carries the Sentinels' messages every 2 s. */
const MAX_LINK_SILENCE_SECONDS = 5;

export type RedisTopology =
  | { readonly kind: "single"; readonly host: string }
  | { readonly kind: "cluster" }
  | { readonly kind: "unreadable"; readonly reason: string }
  | GroupTopology;

/** Lists only the Sentinels and servers that responded. */
export interface GroupTopology {
  readonly kind: "group";
  readonly sentinels: readonly SentinelView[];
  readonly servers: readonly ServerView[];
}

/** A server or another Sentinel, as one Sentinel sees it. */
export interface Instance extends HostPort {
  /** The run ID of a server, or the ID of a Sentinel. */
  readonly id: string;
  /** False if it is down, disconnected or part of a failover. */
  readonly isUp: boolean;
}

export interface SentinelView extends HostPort {
  readonly id: string;
  readonly quorum: number;
  /** After a stall or a clock jump, a Sentinel takes no action for 30 s. */
  readonly isTilted: boolean;
  readonly primary: Instance;
  readonly replicas: readonly (Instance & { readonly isPromotable: boolean })[];
  readonly peers: readonly Instance[];
}

/** A server's own report. A Sentinel's copy of it can be 10 s old. */
export interface ServerView extends HostPort {
  readonly role: "primary" | "synced-replica" | "unsynced-replica";
  readonly connectedReplicas: number;
}

interface Connection {
  readonly client: Redis;
  readonly idleTimer: NodeJS.Timeout;
  /** The request in flight, which concurrent reads share. */
  response?: Promise<unknown> | undefined;
  /** Says more than the rejection of a command does. */
  error?: Error;
}

export class TopologyReader {
  readonly #endpoint: RedisEndpoint;
  readonly #connections = new Map<string, Connection>();
  #isClosed = false;

  constructor(endpoint: RedisEndpoint) {
    this.#endpoint = endpoint;
  }

  /** Never rejects. */
  async read(): Promise<RedisTopology> {
    const endpoint = this.#endpoint;
    if (!("url" in endpoint)) return this.#readGroup(endpoint);
    const info = await this.#ask(endpoint, (client) => client.info("cluster"));
    if (info instanceof Error) return { kind: "unreadable", reason: info.message };
    if (isCluster(info)) return { kind: "cluster" };
    return { kind: "single", host: new URL(endpoint.url).hostname.replace(/^\[|\]$/g, "") };
  }

  close(): void {
    this.#isClosed = true;
    for (const { client } of this.#connections.values()) client.disconnect();
  }

  /** Starts from the known Sentinels, and visits every Sentinel and server that any of them knows. */
  async #readGroup(group: SentinelGroup): Promise<RedisTopology> {
    const { name } = group;
    const sentinels = new Map<string, SentinelView>();
    const servers: ServerView[] = [];
    const failures: string[] = [];
    const visited = new Set<string>();
    const isNew = (at: HostPort): boolean => visited.size < visited.add(addressText(at)).size;
    const visitServer = async (at: HostPort): Promise<void> => {
      const address = serverEndpoint(group, at);
      const view = await this.#ask(address, (client) => readServer(client, at));
      if (!(view instanceof Error)) servers.push(view);
    };
    const visitSentinel = async (at: HostPort): Promise<void> => {
      const address = sentinelEndpoint(group, at);
      const view = await this.#ask(address, (client) => readSentinel(client, at, name));
      if (view instanceof Error) {
        failures.push(`Sentinel ${addressText(at)}: ${view.message}`);
        return;
      }
      sentinels.set(view.id, view);
      await Promise.all([
        ...view.peers.filter(isNew).map(visitSentinel),
        ...[view.primary, ...view.replicas].filter(isNew).map(visitServer),
      ]);
    };
    await Promise.all(knownSentinels(group).filter(isNew).map(visitSentinel));
    if (sentinels.size === 0) return { kind: "unreadable", reason: failures.sort().join("; ") };
    // The configuration may use another name for a Sentinel than the one that it announces.
    const announced = [...sentinels.values()].flatMap(({ peers }) => peers);
    const views = [...sentinels.values()].map((view) => {
      const { host, port } = announced.find(({ id }) => id === view.id) ?? view;
      return { ...view, host, port };
    });
    return { kind: "group", sentinels: views, servers };
  }

  /** @param request must be the same for every call with this address */
  async #ask<T>(address: RedisAddress, request: (client: Redis) => Promise<T>): Promise<T | Error> {
    if (this.#isClosed) return new Error("the reader is closed");
    let connection: Connection;
    try {
      connection = this.#connections.get(address.url) ?? this.#connect(address);
    } catch (error) {
      return error as Error;
    }
    connection.idleTimer.refresh();
    connection.response ??= new Promise((resolve) => {
      const timeout = () => resolve(new Error(`no response within ${RESPONSE_WAIT_MS} ms`));
      const timer = setTimeout(timeout, RESPONSE_WAIT_MS);
      const finish = (result: unknown): void => {
        clearTimeout(timer);
        connection.response = undefined;
        resolve(result);
      };
      request(connection.client).then(finish, (error: unknown) => {
        connection.client.disconnect();
        finish(connection.error ?? error);
      });
    });
    return (await connection.response) as T | Error;
  }

  #connect(address: RedisAddress): Connection {
    const client = createClient(address, REQUEST_TIMEOUT_MS, {
      retryStrategy: () => null,
      enableReadyCheck: false,
      disableClientInfo: true,
      // A frozen server never acknowledges the close.
      disconnectTimeout: 0,
    });
    const idleTimer = setTimeout(() => client.disconnect(), IDLE_CONNECTION_MS).unref();
    const connection: Connection = { client, idleTimer };
    client.on("error", (error: Error) => (connection.error ??= error));
    client.once("end", () => {
      clearTimeout(idleTimer);
      this.#connections.delete(address.url);
    });
    this.#connections.set(address.url, connection);
    return connection;
  }
}

async function readServer(client: Redis, { host, port }: HostPort): Promise<ServerView> {
  const info = await client.info("replication");
  const silentSeconds = Number(/^master_last_io_seconds_ago:(\d+)/m.exec(info)?.[1] ?? 0);
  const isSynced =
    /^master_link_status:up/m.test(info) && silentSeconds <= MAX_LINK_SILENCE_SECONDS;
  const replicaRole = isSynced ? "synced-replica" : "unsynced-replica";
  return {
    host,
    port,
    role: /^role:master/m.test(info) ? "primary" : replicaRole,
    connectedReplicas: Number(/^connected_slaves:(\d+)/m.exec(info)?.[1] ?? 0),
  };
}

async function readSentinel(client: Redis, at: HostPort, name: string): Promise<SentinelView> {
  const [id, info, primary, replicas, peers] = await Promise.all([
    client.call("SENTINEL", "MYID") as Promise<string>,
    client.info("sentinel"),
    client.call("SENTINEL", "MASTER", name) as Promise<string[]>,
    client.call("SENTINEL", "REPLICAS", name) as Promise<string[][]>,
    client.call("SENTINEL", "SENTINELS", name) as Promise<string[][]>,
  ]);
  return {
    id,
    host: at.host,
    port: at.port,
    quorum: Number(fieldOf(primary, "quorum")),
    isTilted: /^sentinel_tilt:1/m.test(info),
    primary: instanceOf(primary),
    replicas: replicas.map((replica) => ({
      ...instanceOf(replica),
      isPromotable:
        fieldOf(replica, "role-reported") === "slave" &&
        fieldOf(replica, "master-link-status") === "ok" &&
        fieldOf(replica, "slave-priority") !== "0",
    })),
    peers: peers.map(instanceOf),
  };
}

function instanceOf(fields: readonly string[]): Instance {
  return {
    id: fieldOf(fields, "runid"),
    host: fieldOf(fields, "ip"),
    port: Number(fieldOf(fields, "port")),
    isUp: !/[so]_down|disconnected|failover_in_progress/.test(fieldOf(fields, "flags")),
  };
}
