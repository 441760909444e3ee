// The composition root of a node, which connects Raft, the queue, the worker, Redis and gRPC. Data flows one
// way: a command is proposed, committed and applied, and then its changes are published.
import type { RaftNode } from "../../raft/index.js";
import { detachedContext } from "../api/forwarding/forwarding.js";
import { TaskFeed } from "../reads/task-feed.js";
import type { ExternalWorkers } from "../relay/external-workers.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import { createHealth, createReads, type NodeStage, serveCalls, viewOf } from "./node-calls.js";
import { isSealed } from "../../security/encryption/sealed-text.js";
import { createSelfWatch } from "./event-log-wiring.js";
import { type Consensus, createConsensus, createKeeper, createProbes } from "./node-consensus.js";
import { endProcess } from "./errors.js";
import { exportMetrics } from "./metrics-export.js";
import {
  type NodeDrain,
  createAgent,
  createDrain,
  createLeaderLink,
  createStallWatch,
} from "./node-worker.js";
import type { NodeParts } from "./node-parts.js";
import { startCrashDetection } from "./node-presence.js";
import type { NodeServer } from "./node-server.js";
import { createStatistics } from "./node-statistics.js";
import { createExternalWorkers } from "./node-relay.js";
import { openAccount } from "./own-account.js";
import { heirOf } from "./own-name.js";

/** Grace period for calls in flight when the node stops. */
const CLOSE_GRACE_MS = 1_000;
/** Timeout for transferring leadership on shutdown. There may be no node to take it. */
const HAND_OVER_MS = 1_000;
/** A node that has moved announces its address periodically until a leader finds it. */
const INTRODUCE_MS = 1_000;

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
  renewHandlers(): Promise<void>;
  /** Finishes or hands back running tasks, then shuts down. */
  stop(): Promise<void>;
}

/** Starts the components, and resolves when the node is serving. */
export async function runNode(parts: NodeParts): Promise<RunningNode> {
  const { config, logger, redis, registry } = parts;
  const stalls = createStallWatch(parts, () => link.helloChanged());
  const account = openAccount(parts, () => consensus.raft);
  const consensus: Consensus = createConsensus(parts, { stalls, account });
  const { raft, leadership, machine } = consensus;
  const feed = new TaskFeed();
  const agent = createAgent(parts, machine, stalls, account.leaseChanged, {
    get: (request, signal) => reads.get(request, signal),
    recordSteps: (request) => server.recordSteps(request),
    sendEvent: (request) => server.sendEvent(request),
    listSteps: (request) => reads.steps(request),
    listResults: (request) => reads.results(request),
    submit: (item, signal) =>
      server.submissions.one(item, { ...detachedContext(Infinity), signal }),
  });
  const keeper = createKeeper(parts, consensus);
  const stage: NodeStage = { up: false, draining: false, stopping: false };
  const link = createLeaderLink(parts, consensus, agent, () => ({
    draining: stage.draining,
    ...stalls.counts(),
  }));
  const drain = createDrain(parts, consensus, agent, () => {
    stage.draining = true;
    health.review();
    link.helloChanged();
  });
  const externalWorkers = createExternalWorkers(parts, consensus);
  const health = createHealth(parts, consensus, stage);
  const leaderMayDiffer = (): void => {
    health.review();
    link.follow();
    externalWorkers.follow();
  };
  leadership.onChange(leaderMayDiffer);
  leadership.onChange(() => keeper.check());
  registry.watch.onChange(leaderMayDiffer);
  raft.onMembership(leaderMayDiffer);
  redis.onConnected(() => leadership.leader?.redisConnected());
  followLog(parts, consensus, { agent, externalWorkers, feed, drain });
  const { events, reads } = createReads(parts, consensus, feed);
  const statistics = createStatistics(parts, consensus);
  const cluster = viewOf(parts, consensus, statistics);
  const self = createSelfWatch(parts, consensus, { agent, stalls, account });
  const served = { reads, cluster, self, health, keeper, agent, externalWorkers };
  const server = await serveCalls(parts, consensus, served);
  const metrics = await exportMetrics(parts, consensus, { statistics, agent, stalls }).catch(
    async (error: unknown) => {
      await server.close(0);
      throw error;
    },
  );
  const probes = createProbes(parts, consensus, server.clients);
  const stopCrashDetection = startCrashDetection(parts, consensus, agent);
  guardName(parts, stage);
  raft.start();
  stage.up = true;
  health.review();
  // Announce immediately too, because peers may be backing off from the previous process.
  consensus.introduce();
  const introducing = setInterval(consensus.introduce, INTRODUCE_MS);
  agent.start();
  stalls.start();
  logger.info({ address: server.address, mesh: config.mesh }, "node is up");
  let stopping: Promise<void> | undefined;
  const stop = async (): Promise<void> => {
    stage.draining = stage.stopping = true;
    health.review();
    events.close();
    cluster.changes.close();
    self.close();
    externalWorkers.stop();
    link.helloChanged();
    await agent.stop(config.worker.stopGraceMs);
    link.stop();
    keeper.stop();
    probes.stop();
    stopCrashDetection();
    clearInterval(introducing);
    statistics.stop();
    await metrics?.close();
    stalls.stop();
    await handOver(consensus);
    await leave(parts, consensus, server);
  };
  const renewHandlers = async (): Promise<void> => parts.host?.renew();
  return { address: server.address, raft, renewHandlers, stop: () => (stopping ??= stop()) };
}

interface LogFollowers {
  readonly agent: WorkerAgent;
  readonly externalWorkers: ExternalWorkers;
  readonly feed: TaskFeed;
  readonly drain: NodeDrain;
}

/** Notifies the node's components of applied entries, starting with the leader. */
function followLog(
  { storage, spans, keys }: NodeParts,
  { machine, leadership }: Consensus,
  { agent, externalWorkers, feed, drain }: LogFollowers,
): void {
  machine.onApplied((entry) => {
    leadership.entryApplied(entry);
    agent.entryApplied(entry);
    externalWorkers.entryApplied(entry);
    feed.applied(entry);
    drain.check();
    spans?.applied(entry, leadership.leader !== undefined);
  });
  leadership.onChange(() => {
    if (leadership.leader === undefined) spans?.deposed();
  });
  const bornWith = storage.snapshot()?.index;
  const bornAtIndex = storage.lastIndex();
  machine.onApplied(({ index, term, changes }) => {
    if (index <= bornAtIndex || keys.sealing === undefined) return;
    const submitted = changes.find((change) => change.kind === "submitted");
    keys.saw(term, submitted && isSealed(submitted.task.data));
  });
  machine.onRestored(({ index }, tableIndex) => {
    agent.restored(index === bornWith ? Math.max(bornAtIndex, tableIndex) : bornAtIndex);
    externalWorkers.restored(Math.max(index, tableIndex));
    feed.restored(Math.max(index, tableIndex));
    drain.check();
  });
}

/** Exits the process if its mesh is superseded or another process takes over its name. */
function guardName({ writer, access }: NodeParts, stage: NodeStage): void {
  writer.onSuperseded(endProcess);
  writer.onRival((rival) => {
    void heirOf(writer.record, rival, access.channel()).then((failure) => {
      if (failure !== undefined && !stage.stopping) endProcess(failure);
    });
  });
}

/** Transfers leadership on shutdown, so that the others need not wait for an election timeout. */
async function handOver({ raft }: Consensus): Promise<void> {
  if (raft.softState.role !== "leader") return;
  const transfer = raft.transferLeadership().catch(() => undefined);
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise((resolve) => (timer = setTimeout(resolve, HAND_OVER_MS)));
  await Promise.race([transfer, timeout]);
  clearTimeout(timer);
}

/** After the worker has stopped, shuts down the rest, from the externally visible parts to storage. */
async function leave(
  { writer, registry, redis, storage, spans, certificates, access, keys }: NodeParts,
  { leadership, raft, links, notices }: Consensus,
  server: NodeServer,
): Promise<void> {
  await writer.stop();
  await leadership.stop();
  await raft.stop();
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
