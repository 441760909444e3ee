// Writes the configuration of a machine's Redis and Sentinel, and reads back the state that Sentinel saves in its
// file. Both files are written again on every start, so changed settings take effect.
import { createHash } from "node:crypto";
import { totalmem } from "node:os";
import type { HostPort } from "../../contract/input/host-port.js";
import type { Config } from "../../platform/config/schema.js";
import { endpointOf, type SentinelGroup } from "../../platform/redis/endpoint.js";
import { addressText } from "../../platform/redis/sentinel.js";
import { usageError } from "../../tooling/exit.js";
import { type Directive, DATA_DIRECTIVES } from "./redis-process.js";

/** Sentinel pings once per second. A shorter limit would take a busy machine for a dead one. */
export const DOWN_AFTER_MS = 1_500;
/** After a split vote, Sentinel waits for twice this time. That must fit in a client's default timeout. */
const FAILOVER_TIMEOUT_MS = 2_000;
/** Sentinels that must find the primary down. A failover also needs a majority, so this suits any group size. */
const QUORUM = 2;
/** Leaves room for a fork, replication buffers, the node and the gateway. */
const MEMORY_SHARE = 0.25;
const MB = 1_048_576;
/** The backlog must hold the writes that a replica misses while its machine restarts. */
const MAX_BACKLOG_BYTES = 256 * MB;
const MIN_REPLICA_BUFFER_BYTES = 256 * MB;

/** This machine's place in its Sentinel group. All machines use the same Redis port. */
export interface Placement {
  readonly group: SentinelGroup;
  readonly listenHost: string;
  readonly redis: HostPort;
  readonly sentinel: HostPort;
  readonly maxMemoryBytes: number;
  /** What the servers accept in addition to the group's passwords. */
  readonly extraPasswords: {
    readonly redis?: string | undefined;
    readonly sentinel?: string | undefined;
  };
}

/** What a Sentinel needs to know to take part in a failover immediately after its start. */
export interface GroupState {
  readonly primary: HostPort;
  readonly epoch: number;
  readonly peers: readonly HostPort[];
}

/** How Sentinel and Redis should refer to a named machine. */
type Spelling = (host: string) => string;
const asNamed: Spelling = (host) => host;

/** @throws ExitError if the settings do not describe a group that includes this machine */
export function placementOf(config: Config): Placement {
  const { nodes, redis } = config;
  const reject = (requirement: string): never => {
    throw usageError(`redis.supervised requires ${requirement}`);
  };
  const host = nodes.advertise.host ?? nodes.host;
  const group = endpointOf(config);
  if (group === undefined || "url" in group) return reject("redis.sentinels instead of redis.url");
  const [sentinel, ...duplicates] = group.sentinels.filter((one) => one.host === host);
  if (sentinel === undefined || duplicates.length > 0) {
    return reject(`exactly one entry for this machine, ${host}, in redis.sentinels`);
  }
  if (redis.password === undefined || redis.sentinelPassword === undefined) {
    reject("redis.password and redis.sentinelPassword");
  }
  if (redis.username !== undefined || redis.sentinelUsername !== undefined) {
    reject("the default user: remove redis.username and redis.sentinelUsername");
  }
  if (redis.tls && (redis.ca === undefined || redis.certificate === undefined)) {
    reject("redis.ca, redis.certificate and redis.key with redis.tls");
  }
  const machineBytes = Math.min(totalmem(), process.constrainedMemory() || Infinity);
  return {
    ...{ group, sentinel, listenHost: nodes.host },
    extraPasswords: { redis: redis.extraPassword, sentinel: redis.extraSentinelPassword },
    redis: { host, port: redis.port ?? reject("redis.port, the same on every machine") },
    maxMemoryBytes: MB * (redis.maxMemoryMb ?? Math.floor((MEMORY_SHARE * machineBytes) / MB)),
  };
}

/** @param loadsAof otherwise Redis loads its dump, if it has one, and the append-only file is turned on later */
export function redisDirectives(
  placement: Placement,
  primary: HostPort,
  loadsAof: boolean,
  spelling: Spelling = asNamed,
): Directive[] {
  const { group, redis, maxMemoryBytes } = placement;
  const replicaBufferBytes = Math.max(MIN_REPLICA_BUFFER_BYTES, maxMemoryBytes / 4);
  return [
    ...listenDirectives(placement, redis.port),
    ...DATA_DIRECTIVES,
    ...(loadsAof ? [] : [["appendonly", "no"]]),
    ...passwordDirectives(group.password, placement.extraPasswords.redis),
    ["masterauth", group.password ?? ""],
    ["maxmemory", maxMemoryBytes],
    // A sync that waits for a rewrite would stall Redis for long enough to cause a failover.
    ["no-appendfsync-on-rewrite", "yes"],
    ["replica-announce-ip", spelling(redis.host)],
    ["repl-diskless-sync", "yes"],
    ["repl-diskless-sync-delay", 0],
    ["repl-backlog-size", Math.min(MAX_BACKLOG_BYTES, maxMemoryBytes / 32)],
    // With the default soft limit, a replica cannot finish a full copy during a flood or a rebuild.
    ["client-output-buffer-limit", "replica", replicaBufferBytes, 0, 0],
    ...(primary.host === redis.host ? [] : [["replicaof", spelling(primary.host), primary.port]]),
  ];
}

/** @param savedFile Sentinel's previous file, or "" */
export function sentinelDirectives(
  placement: Placement,
  { primary, epoch, peers }: GroupState,
  savedFile: string,
  spelling: Spelling = asNamed,
): Directive[] {
  const { group, sentinel, redis } = placement;
  const { name } = group;
  const replicas = [sentinel, ...peers].filter(({ host }) => host !== primary.host);
  const settings: Directive[] = [
    ["myid", sentinelId(sentinel)],
    ["resolve-hostnames", "yes"],
    ["announce-hostnames", "yes"],
    ["announce-ip", spelling(sentinel.host)],
    ["monitor", name, spelling(primary.host), primary.port, QUORUM],
    ["auth-pass", name, group.password ?? ""],
    ["down-after-milliseconds", name, DOWN_AFTER_MS],
    ["failover-timeout", name, FAILOVER_TIMEOUT_MS],
    // Replicas serve no reads, so all can follow a new primary concurrently.
    ["parallel-syncs", name, group.sentinels.length],
    ["config-epoch", name, epoch],
    // These two prevent a second vote in the same epoch.
    ["current-epoch", Math.max(epoch, savedEpoch(savedFile, "current-epoch"))],
    ["leader-epoch", name, savedEpoch(savedFile, "leader-epoch")],
    // Sentinel discovers these only through the primary, which may never return.
    ...replicas.map(({ host }) => ["known-replica", name, spelling(host), redis.port]),
    ...peers.map((peer) => [
      "known-sentinel",
      name,
      spelling(peer.host),
      peer.port,
      sentinelId(peer),
    ]),
  ];
  return [
    ...listenDirectives(placement, sentinel.port),
    ...passwordDirectives(group.sentinelPassword, placement.extraPasswords.sentinel),
    ...settings.map((setting) => ["sentinel", ...setting]),
  ];
}

/** Undefined if the file is incomplete, or was written at another address, whose group may no longer exist. */
export function savedState(savedFile: string, self: HostPort): GroupState | undefined {
  if (savedArguments(savedFile, "myid")[0]?.[0] !== sentinelId(self)) return undefined;
  const addresses = (setting: string): HostPort[] =>
    savedArguments(savedFile, setting)
      .map(([, host = "", port]) => ({ host, port: Number(port) }))
      .filter(({ port }) => port > 0);
  const [primary] = addresses("monitor");
  const epoch = savedEpoch(savedFile, "config-epoch");
  return primary && { primary, epoch, peers: addresses("known-sentinel") };
}

/**
 * The state with the latest failover. Among equals, one that has met other Sentinels wins, then the one whose primary
 * most of them have, and then the first.
 */
export function newestState<State extends GroupState>(states: readonly State[]): State | undefined {
  const hasPeers = ({ peers }: GroupState): number => Math.sign(peers.length);
  const support = ({ epoch, primary }: GroupState): number =>
    states.filter((one) => one.epoch === epoch && one.primary.host === primary.host).length;
  return states.toSorted(
    (a, b) => b.epoch - a.epoch || hasPeers(b) - hasPeers(a) || support(b) - support(a),
  )[0];
}

/** The `user` line replaces what `requirepass` accepts, but a Sentinel still sends that password to its peers. */
function passwordDirectives(password = "", extra?: string): Directive[] {
  if (extra === undefined) return [["requirepass", password]];
  const hashes = [password, extra].map(
    (one) => `#${createHash("sha256").update(one).digest("hex")}`,
  );
  return [
    ["requirepass", password],
    ["user", "default", "on", ...hashes, "allkeys", "allchannels", "allcommands"],
  ];
}

function listenDirectives({ listenHost, group: { tls } }: Placement, port: number): Directive[] {
  const bind = ["bind", ...(listenHost === "::" ? ["0.0.0.0", "::"] : [listenHost])];
  if (tls === undefined) return [bind, ["port", port]];
  return [
    bind,
    ["port", 0],
    ["tls-port", port],
    ["tls-ca-cert-file", tls.ca ?? ""],
    ["tls-cert-file", tls.certificate ?? ""],
    ["tls-key-file", tls.key ?? ""],
    ["tls-replication", "yes"],
  ];
}

/** Derived from the address, so that a machine with a new disk does not count as an additional Sentinel. */
function sentinelId(sentinel: HostPort): string {
  return createHash("sha256").update(addressText(sentinel)).digest("hex").slice(0, 40);
}

export function savedEpoch(savedFile: string, setting: string): number {
  return Number(savedArguments(savedFile, setting)[0]?.at(-1)) || 0;
}

function savedArguments(savedFile: string, setting: string): string[][] {
  const lines = savedFile.split("\n").filter((line) => line.startsWith(`sentinel ${setting} `));
  return lines.map((line) => line.split(" ").slice(2));
}
