// The composition root of a node, which connects Raft, the queue, the worker, Redis and gRPC. Data flows one
// way: a command is proposed, committed and applied, and then its changes are published.
import type { SupervisorAdvice, SupervisorProblem } from "../../contract/fitness.js";
import { repeat, type StopRepeating } from "../../platform/timers/repeat.js";
import type { RaftNode } from "../../raft/index.js";
import { detachedContext } from "../api/forwarding/forwarding.js";
import { MembershipReconciler } from "../membership/membership-reconciler.js";
import { ClusterView } from "../reads/cluster-view.js";
import { TaskFeed } from "../reads/task-feed.js";
import type { NodeTaskReads } from "../reads/task-reads.js";
import type { MeshAccess } from "../../worker/agent/handler-calls.js";
import { BackupSchedule } from "../recovery/backup-schedule.js";
import { ExternalWorkers } from "../relay/external-workers.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import { QueueNames } from "../../queue/leader/changes/queue-names.js";
import { EarlySnapshots } from "../snapshots/early-snapshots.js";
import { createErasure, createHealth, createReads, type NodeStage } from "./node-calls.js";
import { createSelfWatch, createEventReporter } from "./event-log-wiring.js";
import { type Consensus, createConsensus, createProbes } from "./node-consensus.js";
import { exitProcess } from "./errors.js";
import { exportMetrics } from "./metrics-export.js";
import {
  type NodeDrain,
  createAgent,
  createDrain,
  createLeaderLink,
  createRest,
  createStallWatch,
} from "./node-worker.js";
import { type NodeParts, advertisedAddress } from "./node-parts.js";
import { startCrashDetection } from "./node-presence.js";
import { type NodeServer, serveNode } from "./node-server.js";
import { createStatistics, type NodeStatistics } from "./node-statistics.js";
import { takeoverFailure } from "./other-processes.js";
import { longLeaseMs, shortLeaseMs } from "../../platform/config/worker-schema.js";
import { LeaderLink } from "../relay/leader-link.js";
import { SharedAttachStream } from "../relay/shared-attach-stream.js";
import { members } from "./node-addresses.js";

/** Grace period for calls in flight when the node stops. */
const CLOSE_GRACE_MS = 1_000;
/** Timeout for transferring leadership on shutdown. There may be no node to take it. */
const TRANSFER_TIMEOUT_MS = 1_000;
/** A node that has moved announces its address periodically until a leader finds it. */
const INTRODUCE_INTERVAL_MS = 1_000;

export interface RunningNode {
  /** host:port of its gRPC server. */
  readonly address: string;
  /** Observes leadership, membership and the log. */
  readonly raft: Pick<
    RaftNode,
    "softState" | "onSoftState" | "status" | "onMembership" | "snapshotIndex" | "takeSnapshot"
  >;
  /**
   * Reloads the `worker.handlers` module. Running tasks continue with the code that they started with.
   * @throws UserModuleError if it fails to load, in which case the node keeps its current code
   */
  reloadHandlers(): Promise<void>;
  /** Adds what the supervisor has found on the machine to the node's fitness reports. */
  reportMachine(problems: readonly SupervisorProblem[]): SupervisorAdvice;
  /** Finishes or hands back running tasks, then shuts down. */
  stop(): Promise<void>;
}

/** Starts the components, and resolves when the node is serving. */
export async function runNode(parts: NodeParts): Promise<RunningNode> {
  const { config, logger, redis } = parts;
  const stalls = createStallWatch(parts, () => link.resendHello());
  const reporter = createEventReporter(parts, () => consensus.raft);
  const consensus: Consensus = createConsensus(parts, { stalls, reporter });
  const { raft, leadership, machine, fitness } = consensus;
  const feed = new TaskFeed();
  const { events, reads } = createReads(consensus, feed);
  const access = handlerAccess(reads, () => server);
  const rest = createRest(parts, machine);
  const agent = createAgent(parts, machine, { stalls, rest }, reporter.recordLeaseChange, access);
  const membershipReconciler = new MembershipReconciler(consensus);
  const stage: NodeStage = { isUp: false, isDraining: false, isStopping: false };
  const link = createLeaderLink(parts, consensus, { agent, rest }, () => ({
    draining: stage.isDraining,
    ...stalls.counts(),
  }));
  const drain = createDrain(parts, consensus, agent, () => {
    stage.isDraining = true;
    health.update();
    link.resendHello();
  });
  const health = createHealth(consensus, stage);
  onPossibleLeaderChange(parts, consensus, () => {
    health.update();
    link.follow();
  });
  const externalWorkers = createExternalWorkers(parts, consensus);
  leadership.onChange(() => membershipReconciler.check());
  redis.onConnected(() => leadership.leader?.redisConnected());
  followLog(parts, consensus, { agent, externalWorkers, feed, drain });
  const statistics = createStatistics(consensus);
  const cluster = new ClusterView(consensus, (query) => statistics.read(query), fitness);
  const selfWatch = createSelfWatch(parts, consensus, { agent, stalls, reporter });
  const erasure = createErasure(parts, consensus, () => server.clients);
  const queueNames = new QueueNames(consensus);
  const services = { reads, erasure, queueNames, cluster, selfWatch, health, statistics };
  const served = { ...services, agent, externalWorkers, membershipReconciler };
  const server: NodeServer = await serveNode(parts, consensus, served);
  const metrics = await exportMetrics(parts, consensus, { statistics, agent, stalls }).catch(
    async (error: unknown) => {
      await server.close(0);
      throw error;
    },
  );
  const probes = createProbes(parts, consensus, server.clients);
  const stopCrashDetection = startCrashDetection(parts, consensus, agent, rest);
  exitOnTakeover(parts, stage);
  raft.start();
  stage.isUp = true;
  health.update();
  const stopIntroductions = startIntroductions(consensus);
  const stopFitness = fitness.start(() => cluster.unreachableMembers());
  agent.start();
  stalls.start();
  const cleaners = [erasure, queueNames, createEarlySnapshots(consensus)];
  for (const cleaner of cleaners) cleaner.start();
  const backups = new BackupSchedule(consensus);
  logger.info({ address: server.address, mesh: config.mesh }, "node is up");
  let stopping: Promise<void> | undefined;
  const stop = async (): Promise<void> => {
    stage.isDraining = stage.isStopping = true;
    health.update();
    events.close();
    cluster.changes.close();
    selfWatch.close();
    externalWorkers.stop();
    link.resendHello();
    await agent.stop(config.worker.stopGraceMs);
    link.stop();
    membershipReconciler.stop();
    probes.stop();
    for (const cleaner of cleaners) cleaner.stop();
    stopCrashDetection();
    stopIntroductions();
    statistics.stop();
    await metrics?.close();
    stalls.stop();
    await transferLeadership(consensus);
    stopFitness();
    await Promise.all([backups.stop(), shutDown(parts, consensus, server, statistics)]);
  };
  return {
    ...{ address: server.address, raft, reportMachine: fitness.recordMachine },
    reloadHandlers: async () => parts.host?.reload(),
    stop: () => (stopping ??= stop()),
  };
}

/** The calls of this node's own handlers. */
function handlerAccess(reads: NodeTaskReads, server: () => NodeServer): MeshAccess {
  return {
    recordSteps: (request) => server().recordSteps(request),
    blockLimit: (request) => server().blockLimit(request),
    appendChunks: (request) => server().appendChunks(request),
    syncWorkflow: (request) => server().syncWorkflow(request),
    listKnownChildren: (request) => server().listKnownChildren(request),
    listResults: (request) => reads.results(request),
    submit: (item, signal) =>
      server().submissions.submitOne(item, { ...detachedContext(Infinity), signal }),
  };
}

function createEarlySnapshots({ config, raft, storage, redis, logger }: Consensus): EarlySnapshots {
  return new EarlySnapshots({
    ...{ raft, storage, logger },
    everyBytes: config.raft.snapshotEveryBytes,
    redisIndex: () => redis.appliedWatch.appliedIndex,
    redisMemory: () => redis.reader.memory(),
  });
}

function startIntroductions({ introduce }: Consensus): StopRepeating {
  // Announce immediately too, because peers may be backing off from the previous process.
  introduce();
  return repeat(introduce, INTRODUCE_INTERVAL_MS);
}

/** Calls `listener` whenever the leader, the members, their addresses or this node's fitness may have changed. */
function onPossibleLeaderChange(
  { registry }: NodeParts,
  { leadership, raft, fitness }: Consensus,
  listener: () => void,
): void {
  leadership.onChange(listener);
  registry.watch.onChange(listener);
  raft.onMembership(listener);
  fitness.monitor.onChange(listener);
}

interface LogFollowers {
  readonly agent: WorkerAgent;
  readonly externalWorkers: ExternalWorkers;
  readonly feed: TaskFeed;
  readonly drain: NodeDrain;
}

/** Notifies the node's components of applied entries, starting with the leader. */
function followLog(
  { storage, spans }: NodeParts,
  { machine, leadership }: Consensus,
  { agent, externalWorkers, feed, drain }: LogFollowers,
): void {
  machine.onApplied((entry) => {
    leadership.entryApplied(entry);
    agent.entryApplied(entry);
    externalWorkers.entryApplied(entry);
    feed.onApplied(entry);
    drain.check();
    spans?.applied(entry, leadership.leader?.workers);
  });
  leadership.onChange(() => {
    if (leadership.leader === undefined) spans?.entries.steppedDown();
  });
  const startupSnapshotIndex = storage.snapshot()?.index;
  const startupIndex = storage.lastIndex();
  machine.onRestored(({ index }, tableIndex) => {
    agent.restored(
      index === startupSnapshotIndex ? Math.max(startupIndex, tableIndex) : startupIndex,
    );
    externalWorkers.onRestored(Math.max(index, tableIndex));
    feed.onRestored(Math.max(index, tableIndex));
    drain.check();
  });
}

/** Exits the process if its mesh is superseded or another process takes over its name. */
function exitOnTakeover({ writer, access }: NodeParts, stage: NodeStage): void {
  writer.onSuperseded(exitProcess);
  writer.onDuplicateNode((otherProcess) => {
    void takeoverFailure(writer.record, otherProcess, access.channel()).then((failure) => {
      if (failure !== undefined && !stage.isStopping) exitProcess(failure);
    });
  });
}

/** Transfers leadership on shutdown, so that the others need not wait for an election timeout. */
async function transferLeadership({ raft }: Consensus): Promise<void> {
  if (raft.softState.role !== "leader") return;
  const transfer = raft.transferLeadership().catch(() => undefined);
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise((resolve) => (timer = setTimeout(resolve, TRANSFER_TIMEOUT_MS)));
  await Promise.race([transfer, timeout]);
  clearTimeout(timer);
}

/** After the worker has stopped, shuts down the rest, from the externally visible parts to storage. */
async function shutDown(
  { writer, registry, redis, storage, spans, certificates, access, keys }: NodeParts,
  { leadership, raft, links, notices }: Consensus,
  server: NodeServer,
  statistics: NodeStatistics,
): Promise<void> {
  await writer.stop();
  await leadership.stop();
  await raft.stop();
  await statistics.flush();
  notices.stop();
  links.close();
  await server.close(CLOSE_GRACE_MS);
  server.clients.close();
  registry.close();
  redis.close();
  certificates?.close();
  access.close();
  keys.close();
  await storage.close();
  await spans?.close();
}

// Wires up the relay for external workers, which pairs each worker's stream with one to the leader.

/** Creates the backend to which the node's server passes worker streams. */
function createExternalWorkers(parts: NodeParts, consensus: Consensus): ExternalWorkers {
  const { config, id, meshId, port, redis, keyring, spans, logger } = parts;
  const { machine, raft, leadership, sessions, addressOf, peerCredentials, caller } = consensus;
  const address = advertisedAddress(config, port);
  const stream = new SharedAttachStream();
  const workers = new ExternalWorkers({
    ...{ nodeId: id, address, meshId, machine, keyring, logger },
    leaseMs: shortLeaseMs(config.worker),
    longLeaseMs: longLeaseMs(config.worker),
    keepsSlot: (assignment) => machine.queues.keepsSlot(assignment),
    fastTakeover: config.worker.fastTakeover,
    addresses: () => [
      ...new Set([address, ...members(raft).flatMap((member) => addressOf(member.id) ?? [])]),
    ],
    fetchDefinitions: async (ids, minIndex) => {
      const found = await redis.definitions(ids, minIndex);
      spans?.trackTasks(found.values());
      return found;
    },
    link: (agent, hello) =>
      new LeaderLink({
        ...{ agent, hello, caller, sessions },
        leadership: () => leadership.leadership(),
        credentials: peerCredentials,
        stream,
      }),
  });
  onPossibleLeaderChange(parts, consensus, () => {
    workers.follow();
    workers.announceAddresses();
    workers.setSidelined(consensus.fitness.monitor.sidelinedBy);
  });
  return workers;
}
