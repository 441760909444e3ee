// Starts a node: opens its log, registers it, bootstraps or joins the mesh, and starts its components.
//
// This folder assembles and shuts down a node. Each stateful component is a class. Wiring is grouped by what it
// serves: the log and leadership (node-consensus.ts), the worker (node-worker.ts) and callers (node-calls.ts,
// and node-server.ts for gRPC). node-runtime.ts starts and stops all of them.
import { hostname } from "node:os";
import { dirname, join } from "node:path";
import { shareWakeUps } from "../../platform/timers/repeat.js";
import { openAccess, type ProcessAccess } from "../../security/access/process-access.js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { ignoreInGit, makePrivateFolder } from "../../platform/config/data-directory.js";
import type { Config } from "../../platform/config/schema.js";
import type { OwnMesh } from "../../platform/discovery/registry-writer.js";
import { Registry } from "../../platform/discovery/registry.js";
import { noImpairment } from "../../rpc/links/link-rule.js";
import { CHAOS_DISABLED, createLinkTable, type LinkTable } from "../../rpc/links/link-table.js";
import { LocalLinks } from "../../rpc/links/local-links.js";
import { type Clocks, PROCESS_CLOCKS } from "../../queue/log-time/clocks.js";
import {
  isRecoveryIncomplete,
  openRaftStorage,
  type RaftStorage,
  summarizeStorage,
} from "../../raft/index.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { openTracing } from "../../platform/tracing/open-tracing.js";
import type { Tracing } from "../../platform/tracing/tracing.js";
import {
  keyPrefix,
  describeEndpoint,
  endpointOf,
  type RedisEndpoint,
} from "../../platform/redis/endpoint.js";
import { inspectRedis } from "../../platform/redis/inspection.js";
import { NodeKeys } from "../../security/encryption/node-keys.js";
import { Keyring } from "../../security/encryption/keyring.js";
import { watchCertificates } from "../../security/tls/certificate-watch.js";
import { advertisedAddress } from "./node-parts.js";
import { asNodeFailure, missingKeys, NodeFailure } from "./errors.js";
import { DiskWatch } from "../fitness/disk-watch.js";
import { Instruments } from "../metrics/instruments.js";
import { ensureMembership, type BootstrapOptions } from "../membership/cluster-bootstrap.js";
import { createRegistry, startHost } from "./node-handlers.js";
import { NodeRedis } from "../context/node-redis.js";
import { type NodeIdentity, requireNameUnused, requireNoRetiredNode } from "./other-processes.js";
import { runNode, type RunningNode } from "./node-runtime.js";
import type { AssignmentLogLevel } from "../tracing/assignment-log.js";
import type { NodeSpans } from "../tracing/node-spans.js";
import { VERSION } from "../../platform/config/version.js";

const NO_REDIS_MESSAGE =
  "a node requires Redis: set redis.url or redis.sentinels in the config, or REDIS_URL";

export type { RunningNode } from "./node-runtime.js";

export interface StartNodeOptions {
  /** Must specify a Redis server. */
  readonly config: Config;
  readonly id: string;
  readonly port: number;
  readonly logger: Logger;
  /** The level of the lines about each task that this node runs. Default: "debug". */
  readonly assignmentLogLevel?: AssignmentLogLevel;
  /** Injected link faults, shared with other nodes. Default: `config.chaos`. */
  readonly links?: LinkTable;
  /** Peers whose links are cut before the first connection. A rule set later would let some traffic through. */
  readonly cutFrom?: readonly string[] | undefined;
  /** Default: the process's clocks. Raft's timers do not use them. */
  readonly clocks?: Clocks;
  /** Whether the caller will call `reportMachine` every second. Default: false. */
  readonly isSupervised?: boolean;
  /** Aborts the wait to bootstrap or join a mesh. */
  readonly signal?: AbortSignal;
}

/**
 * Starts a node: opens its log, registers, bootstraps or joins the mesh, and serves.
 *
 * @throws NodeFailure with a one-line message, if the user can fix the problem
 */
export async function startNode(options: StartNodeOptions): Promise<RunningNode> {
  shareWakeUps();
  const cleanups: (() => Promise<void> | void)[] = [];
  try {
    return await assemble(options, cleanups);
  } catch (error) {
    for (const cleanup of cleanups.reverse()) await cleanup();
    throw asNodeFailure(error);
  }
}

async function assemble(
  options: StartNodeOptions,
  cleanups: (() => Promise<void> | void)[],
): Promise<RunningNode> {
  const { config, id, port, logger } = options;
  const address = advertisedAddress(config, port);
  const endpoint = endpointOf(config);
  if (endpoint === undefined) throw new NodeFailure(NO_REDIS_MESSAGE);
  const certificates = watchCertificates(config, { role: "node", id }, logger);
  if (certificates !== undefined) cleanups.push(() => certificates.close());
  const access = await openAccess({ name: `node-${id}`, config, certificates, log: logger });
  cleanups.push(() => access.close());
  const keys = new NodeKeys({ file: config.encryption.keysFile, log: logger });
  cleanups.push(() => keys.close());
  const keyring = new Keyring(keys);
  const subject = { mesh: config.mesh, instance: id };
  const tracing = await openTracing(subject, logger);
  if (tracing !== undefined) cleanups.push(() => tracing.close());
  const host = await startHost(config, tracing && subject, logger);
  if (host !== undefined) cleanups.push(() => host.close());
  const handlers = createRegistry(config, host);
  const dir = join(config.nodes.dataDir, "nodes", id);
  for (const folder of [dirname(dir), dir]) makePrivateFolder(folder);
  const instruments = config.metrics.enabled ? new Instruments() : undefined;
  const disk = new DiskWatch(dir);
  const storage = await openRaftStorage({
    dir,
    segmentBytes: config.raft.segmentBytes,
    onSync: (durationMs, bytes, idleMs) => {
      disk.recordSync({ durationMs, idleMs });
      instruments?.recordSync(durationMs, bytes);
    },
  });
  cleanups.push(() => storage.close());
  requireOwnDataDir(dir, storage, id, config.mesh);
  ignoreInGit(config.nodes.dataDir);
  const links = createLocalLinks(options);
  const connector = links?.redisConnector();
  if (storage.identity === undefined) await requireUsableRedis(endpoint, config);
  const redis = new NodeRedis({ config, nodeId: id, endpoint, connector, keyring });
  cleanups.push(() => redis.close());
  if (storage.identity !== undefined) redis.setOwner(storage.identity);
  redis.onWarning((warning) => logger.warn(warning));
  const registry = new Registry({
    mesh: config.mesh,
    redis: { endpoint, commandTimeoutMs: config.redis.commandTimeoutMs, connector },
    logger,
  });
  cleanups.push(() => registry.close());
  const description = {
    id,
    address,
    concurrency: config.worker.concurrency,
    labels: config.worker.labels,
    types: handlers.types,
    version: VERSION,
    host: hostname(),
    pid: process.pid,
    startedAtMs: Date.now(),
    ...(keyring.isEnabled && { hasKeys: true }),
  };
  const writer = registry.createWriter({ ...description, draining: false }, ownMeshOf(storage));
  cleanups.push(() => writer.stop());
  await registry.start();
  const nameParts = { address, registry, storage, channel: access.channel() };
  const releaseStartLock = await claimName(options, nameParts, cleanups);
  await requireNoRetiredNode(registry.watch.records(), nameParts.channel);
  await writer.start();
  const meshId = await bootstrapOrJoin(options, {
    ...{ address, registry, writer, storage, links, access },
  });
  // The log of a new mesh does not show yet that it encrypts.
  if (!keyring.isEnabled && registry.watch.records().some((one) => one.id !== id && one.hasKeys))
    throw missingKeys();
  redis.setOwner(storage.identity ?? { meshId, supersedes: [] });
  const node = await runNode({
    ...{ config, id, port, logger },
    ...{ links, certificates, access, keys, keyring },
    ...{ description, meshId, handlers, host, storage, disk },
    isSupervised: options.isSupervised ?? false,
    assignmentLogLevel: options.assignmentLogLevel ?? "debug",
    redis,
    registry,
    writer,
    clocks: options.clocks ?? PROCESS_CLOCKS,
    spans: tracing && (await openSpans(tracing, id, storage)),
    instruments,
  });
  await releaseStartLock();
  return node;
}

interface ClaimNameOptions {
  readonly address: string;
  readonly registry: Registry;
  readonly storage: RaftStorage;
  readonly channel: NodeIdentity["channel"];
}

/**
 * Resolves once no other process is running or starting under this node's name. Call the returned function once
 * this process serves under it.
 * @throws NodeFailure, NameTaken
 */
async function claimName(
  options: StartNodeOptions,
  { address, registry, storage, channel }: ClaimNameOptions,
  cleanups: (() => Promise<void> | void)[],
): Promise<() => Promise<void>> {
  const { id } = options;
  const starter = `${hostname()}, ${address}`;
  const needsRedis = storage.identity === undefined;
  const { signal = new AbortController().signal } = options;
  const releaseStartLock = await registry.acquireStartupLock(
    { nodeId: id, starterId: starter, needsRedis },
    signal,
  );
  cleanups.push(releaseStartLock);
  const registered = registry.watch.get(id);
  const { formation } = registry.watch;
  const { voters, learners } = storage.membership;
  const knownMembers = [...voters, ...learners, ...(formation?.members ?? [])];
  const knownMeshId = storage.identity?.meshId ?? registered?.meshId ?? formation?.meshId;
  const hasMoved = registered !== undefined && registered.host !== hostname();
  const nodeIdentity = { id, address, meshId: knownMeshId, hasMoved, channel };
  await requireNameUnused(nodeIdentity, [
    registered?.address,
    ...knownMembers.filter((member) => member.id === id).map((member) => member.address),
  ]);
  return releaseStartLock;
}

/** Loads OpenTelemetry only if it is used. */
async function openSpans(tracing: Tracing, id: string, log: RaftStorage): Promise<NodeSpans> {
  const module = await import("../tracing/node-spans.js");
  return new module.NodeSpans(tracing, { nodeId: id, startupIndex: log.lastIndex() });
}

/** Under another name, a node would vote and respond as a member that the mesh does not know. */
function requireOwnDataDir(dir: string, storage: RaftStorage, id: string, mesh: string): void {
  const { identity } = storage;
  if (identity === undefined) return;
  const { serverId, meshName = mesh } = identity;
  if (serverId !== id) {
    throw new NodeFailure(
      `${dir} is the data directory of node ${serverId}, not of ${id}: start it as ${serverId}, or give ${id} its own directory`,
    );
  }
  if (isRecoveryIncomplete(storage)) {
    throw new NodeFailure(
      `${dir} is incomplete because "taskmesh recover" was interrupted: run it again with --id ${id}`,
    );
  }
  if (meshName !== mesh) {
    throw new NodeFailure(
      `${dir} belongs to mesh ${meshName}, but the config specifies mesh ${mesh}: set ` +
        `mesh to ${meshName}, or choose another data directory (nodes.dataDir)`,
    );
  }
}

/**
 * A node without a log needs Redis to find the others. It waits for an unavailable Redis, but fails if Redis is
 * misconfigured.
 */
async function requireUsableRedis(endpoint: RedisEndpoint, config: Config): Promise<void> {
  const { commandTimeoutMs } = config.redis;
  const finding = await inspectRedis(endpoint, commandTimeoutMs, keyPrefix(config.mesh));
  if (finding.kind !== "unusable") return;
  const { reason, remedy } = finding;
  throw new NodeFailure(`${describeEndpoint(endpoint)} cannot be used (${reason}); ${remedy}`);
}

/** Bootstraps or joins the mesh if the node has no log yet. Returns the mesh ID. */
async function bootstrapOrJoin(
  { config, id, logger, signal = new AbortController().signal }: StartNodeOptions,
  parts: Pick<BootstrapOptions, "address" | "registry" | "writer" | "storage"> & {
    readonly links: LocalLinks | undefined;
    readonly access: ProcessAccess;
  },
): Promise<string> {
  const { registry, links, access } = parts;
  const nodeIdAt = (address: string): string | undefined =>
    registry.watch.records().find((record) => record.address === address)?.id;
  const caller = { mesh: config.mesh, meshId: () => undefined };
  const channel = access.channel();
  const credentials = links?.credentials("calls", nodeIdAt, channel) ?? channel;
  const clients = new ClientPool({ credentials, caller });
  try {
    const { mesh } = config;
    const { count: expect, voters } = config.nodes;
    return await ensureMembership({ ...parts, id, mesh, expect, voters, clients, logger, signal });
  } finally {
    clients.close();
  }
}

function createLocalLinks({
  config,
  id,
  links,
  cutFrom = [],
}: StartNodeOptions): LocalLinks | undefined {
  const table = links ?? createLinkTable(config.chaos);
  for (const peer of cutFrom) {
    if (table === undefined) throw new NodeFailure(CHAOS_DISABLED);
    table.set({ ...noImpairment(id, peer), cut: true });
    table.set({ ...noImpairment(peer, id), cut: true });
  }
  return table === undefined ? undefined : new LocalLinks(table, id);
}

function ownMeshOf(storage: RaftStorage): OwnMesh | undefined {
  const { identity } = storage;
  if (identity === undefined) return undefined;
  const { meshId, supersedes, incarnation } = identity;
  // The initial members of a lost mesh are not members of the one that replaced it.
  const membership =
    supersedes.length > 0 ? summarizeStorage(storage).membership : storage.membership;
  const members = [...membership.voters, ...membership.learners];
  return {
    ...{ meshId, supersedes, incarnation },
    members: members.map(({ id, address }) => ({ id, address })),
  };
}
