// Wires up a node's log and what depends on it: Raft and its links, the state machine and membership. While the
// node leads, this includes the queue leader and the probes of silent nodes.
import type { ChannelCredentials } from "@grpc/grpc-js";
import { MIN_HEARTBEATS_PER_TIMEOUT } from "../../platform/config/schema.js";
import { resolveAllInAdvance } from "../../platform/network/host-addresses.js";
import { repeat } from "../../platform/timers/repeat.js";
import { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { FitnessReport } from "../../gen/mesh/v1/fitness.js";
import type { Introduction } from "../../gen/raft/v1/raft.js";
import { longLeaseMs, shortLeaseMs } from "../../platform/config/worker-schema.js";
import { MeshMismatch } from "../../platform/discovery/errors.js";
import { QueueLeader } from "../../queue/leader/leader.js";
import type { Applier } from "../../queue/leader/redis-pipeline/redis-sync.js";
import { noticeDelayMsOf, mayAnnounceLate } from "../../queue/state/deferral.js";
import { QueueMachine } from "../../queue/state/queue-machine.js";
import { logIndex, nodeId, RaftNode, type RaftNodeOptions } from "../../raft/index.js";
import type { Caller } from "../../rpc/transport/caller-identity.js";
import type { ClientPool } from "../../rpc/transport/client-pool.js";
import { problemFrom } from "../../rpc/transport/status.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";
import { probe } from "../api/peers/liveness-service.js";
import type { NodeContext } from "../context/node-context.js";
import { LeaderSessions } from "../context/leader-sessions.js";
import { leaderSettings } from "../leadership/leader-settings.js";
import { LeadershipTracker } from "../context/leadership-tracker.js";
import { withRollbackCheck } from "../leadership/rolled-back-log.js";
import { mirrorSettings } from "../leadership/settings-mirror.js";
import { WorkerProbes } from "../leadership/worker-probes.js";
import { Incarnations } from "../membership/incarnations.js";
import {
  QueueSnapshots,
  takeRequestedSnapshots,
  RedisRestore,
} from "../snapshots/queue-snapshots.js";
import { CommitNotices } from "../transport/commit-notices.js";
import { PeerLinks } from "../transport/peer-links.js";
import { committedLog, recentEntriesStart } from "../context/committed-log.js";
import { StartIndex } from "../context/start-index.js";
import { exitProcess, missingKeys } from "./errors.js";
import { NodeAddresses, members } from "./node-addresses.js";
import { createFitness, type Fitness } from "./node-fitness.js";
import { createLogTime } from "./node-log-time.js";
import type { NodeParts } from "./node-parts.js";
import type { EventReporter } from "./event-log-wiring.js";
import { requireNoRetiredNode } from "./other-processes.js";
import { VersionActivator } from "../context/version-activator.js";

/**
 * Peers elect a new leader after one election timeout, so a leader treats its role as unconfirmed after a stall
 * of half that time.
 */
const STALL_THRESHOLD_DIVISOR = 2;

/** The shared context, and the components that only the wiring uses. */
export interface Consensus extends NodeContext {
  readonly notices: CommitNotices;
  readonly fitness: Fitness;
  /** Called when a peer announces its address. */
  readonly onIntroduction: (peer: Introduction) => void;
  /** Announces this node's address to the members, if it knows no leader. */
  readonly introduce: () => void;
  /** Address by id of every node that is registered or a member. */
  readonly knownNodes: () => ReadonlyMap<string, string>;
  /** For calls and streams to other nodes. Undefined without TLS and link fault injection. */
  readonly peerCredentials: ChannelCredentials | undefined;
  /** This node's identity on calls and streams to others. */
  readonly caller: Caller;
  readonly incarnations: Incarnations;
}

/** Observers that must exist before Raft does. */
interface ConsensusObservers {
  readonly stalls: StallWatch;
  readonly reporter: EventReporter;
}

/** Assembles Raft, the state machine and the leader components, without starting them. */
export function createConsensus(
  parts: NodeParts,
  { stalls, reporter }: ConsensusObservers,
): Consensus {
  const { config, meshId, registry, logger, storage, redis, links: localLinks } = parts;
  const channel = parts.access.channel();
  const machine = createMachine(parts);
  const incarnations = new Incarnations();
  const addresses = new NodeAddresses({
    ...{ meshId, incarnations },
    registry: registry.watch,
    raft: () => raft,
  });
  const addressOf = (id: string): string | undefined => addresses.addressOf(id);
  const nodeIdAt = (address: string): string | undefined => addresses.nodeIdAt(address);
  const self = { nodeId: parts.id, incarnation: storage.identity?.incarnation ?? 0 };
  const caller = { mesh: config.mesh, meshId: () => meshId, node: self };
  const logTime = createLogTime(parts, machine, () => raft);
  const now = (): number => logTime.clock.now();
  const links = createLinks(parts, {
    ...{ caller, self, incarnations, addressOf, logTime },
    credentials: localLinks?.credentials("messages", nodeIdAt, channel) ?? channel,
    raft: () => raft,
    fitness: () => fitness.monitor.report,
  });
  const notices = new CommitNotices(links);
  const raft: RaftNode = createRaft(parts, machine, {
    transport: notices,
    onRaftEvents: reporter.recordRaftEvents,
    onQuorumOverdue: () => sessions.quorumOverdue(),
    onFatal: (error) => fitness.fail(error),
  });
  const restore = createRestore(parts, raft, () => writeSettings());
  takeRequestedSnapshots(machine, raft);
  incarnations.update(raft.status().membership);
  raft.onMembership((membership) => incarnations.update(membership));
  const sessions: LeaderSessions = new LeaderSessions({
    term: () => raft.softState.term,
    lastIndex: () => raft.lastIndex,
    confirmLeadership: () => raft.readIndex(),
    onHello: () => versions.check(),
    checkForStall: () => stalls.check(),
  });
  const electionTimeoutMs = config.raft.electionTicks * config.raft.tickMs;
  stalls.onStall(electionTimeoutMs / STALL_THRESHOLD_DIVISOR, () => sessions.markUnconfirmed());
  const versions = createVersions(parts, { raft, machine, logTime }, () => leadership.leader);
  const leadership: LeadershipTracker = new LeadershipTracker({
    ...{ raft, sessions, versions, addressOf, logger },
    emptyCommand: () => CommandBatch.encode({ atMs: now(), commands: [] }).finish(),
    openLeader: (startIndex, onLost) => {
      logTime.clock.startLeading();
      return openLeader(parts, consensus, restore, startIndex, onLost);
    },
  });
  leadership.onChange(() => {
    if (leadership.leader === undefined) logTime.clock.stopLeading();
  });
  const fitness: Fitness = createFitness(parts, { raft, links, addressOf, leadership }, restore);
  const writeSettings: () => void = mirrorSettings({ machine, leadership, redis });
  raft.onMembership(() => versions.check());
  const peerCredentials = localLinks?.credentials("calls", nodeIdAt, channel) ?? channel;
  const onIntroduction = (peer: Introduction): void => {
    if (addresses.recordIntroduction(peer)) links.retryNow(peer.nodeId);
  };
  const introduce = (): void => {
    resolveAllInAdvance(members(raft).flatMap(({ id }) => addressOf(id) ?? []));
    if (raft.softState.leader === undefined) links.introduce(members(raft).map(({ id }) => id));
  };
  const consensus: Consensus = {
    ...parts,
    ...{ raft, machine, links, localLinks, notices, sessions, leadership, addressOf },
    fitness,
    ...{ logTime, now, onIntroduction, introduce, caller, incarnations, peerCredentials },
    startIndex: new StartIndex(storage.hardState.commit, () => raft.readIndex()),
    version: () => machine.version.active,
    termAt: (index) => storage.term(logIndex(index)),
    knownNodes: () => addresses.all(),
  };
  return consensus;
}

function createMachine({ logger, storage, redis }: NodeParts): QueueMachine {
  const machine = new QueueMachine(
    new QueueSnapshots({ dump: redis.dump, storage, appliedWatch: redis.appliedWatch }),
    (reason) => logger.error({ reason }, "the log is inconsistent"),
  );
  machine.cacheDefinitionsFrom(recentEntriesStart(storage));
  redis.types = machine.types;
  return machine;
}

function createVersions(
  { registry, access, logger }: NodeParts,
  { raft, machine, logTime }: Pick<Consensus, "raft" | "machine" | "logTime">,
  leader: () => QueueLeader | undefined,
): VersionActivator {
  return new VersionActivator({
    ...{ raft, machine, leader, logger },
    startClock: () => {
      logTime.clock.startLeading();
      return logTime.clock.now();
    },
    // Such a node may have started after this one. The error ends the process.
    checkPeers: async () => {
      await registry.watch.refresh();
      await requireNoRetiredNode(registry.watch.records(), access.channel());
    },
  });
}

function createRestore(
  { storage, redis: { restorer, applier }, logger }: NodeParts,
  raft: RaftNode,
  onRestored: () => void,
): RedisRestore {
  const leaderTerm = (): number => raft.softState.term;
  return new RedisRestore({ storage, restorer, applier, leaderTerm, onRestored, logger });
}

type LinkDependencies = Pick<Consensus, "caller" | "incarnations" | "addressOf" | "logTime"> & {
  readonly self: Omit<Introduction, "address">;
  readonly credentials: ChannelCredentials | undefined;
  readonly raft: () => RaftNode;
  readonly fitness: () => FitnessReport;
};

function createLinks(
  { id, meshId, description, links: localLinks }: NodeParts,
  { caller, self, incarnations, addressOf, logTime, credentials, raft, fitness }: LinkDependencies,
): PeerLinks {
  return new PeerLinks({
    meshId,
    // The peer may be the one that is behind, so its Raft identifies this node from the messages.
    caller: { ...caller, node: undefined },
    incarnationOf: (peer) => incarnations.of(peer),
    self: { ...self, address: description.address },
    addressOf,
    onUnreachable: (peer) => raft().reportUnreachable(nodeId(peer)),
    onExited: (peer) => raft().reportExited(nodeId(peer)),
    onSuperseded: (supersedingMeshId) =>
      exitProcess(new MeshMismatch(id, meshId, supersedingMeshId, true)),
    credentials,
    applyFaults:
      localLinks && ((peer, messages) => localLinks.applyLossAndDuplication(peer, messages)),
    clockFor: (peer) => logTime.exchange.nextReading(peer),
    loopDelayMs: () => raft().loopDelayMs,
    fitness,
  });
}

export function createProbes(
  { config, id, meshId, logger }: NodeParts,
  { raft, leadership, sessions }: Consensus,
  clients: ClientPool,
): WorkerProbes {
  return new WorkerProbes({
    nodeId: id,
    meshId,
    leaseMs: shortLeaseMs(config.worker),
    longLeaseMs: longLeaseMs(config.worker),
    slackMs: () => raft.slackMs,
    // A leader that has just stalled sees every worker as silent.
    leader: () => (sessions.isUnconfirmed ? undefined : leadership.leader),
    term: () => raft.softState.term,
    lastIndex: () => raft.lastIndex,
    probe: (address, request, timeoutMs) => probe(clients, address, request, timeoutMs),
    monotonicMs: () => performance.now(),
    random: Math.random,
    logger,
  });
}

function openLeader(
  { config, clocks, storage, redis, instruments, logger, keyring, spans }: NodeParts,
  { raft, machine, sessions, notices, now, termAt }: Consensus,
  restore: RedisRestore,
  startIndex: number,
  onLost: (reason: string) => void,
): QueueLeader {
  // Ends the process. Followers keep running, so that turning encryption on cannot cost the quorum.
  if (machine.version.isEncrypted && !keyring.isEnabled) throw missingKeys();
  const ownLog = {
    lastIndex: () => raft.lastIndex,
    termAt,
    confirmLeadership: () => raft.readIndex(),
  };
  const redisApplier = withRollbackCheck(redis.applier, ownLog, exitProcess);
  const apply: Applier["apply"] = async (entries) => {
    const startedAtMs = performance.now();
    const outcomes = await redisApplier.apply(entries);
    spans?.entries.appliedToRedis(entries.at(-1)?.index ?? 0);
    instruments?.recordRedisApply(performance.now() - startedAtMs);
    return outcomes;
  };
  /** The nodes that run or relay the tasks that an entry assigns. */
  const assigneesOf = ({ commands }: CommandBatch): string[] =>
    commands.flatMap(({ kind }) => {
      if (kind?.$case !== "assign") return [];
      return leader.workers.get(kind.value.nodeId)?.hello.attachedBy || kind.value.nodeId;
    });
  const leader: QueueLeader = new QueueLeader({
    settings: leaderSettings(config),
    startIndex,
    log: {
      nextIndex: () => raft.lastIndex + 1,
      writable: () => raft.canPropose(),
      propose: (data, batch) => {
        // The leader has already batched this turn's commands.
        const proposal = raft.propose(data, true);
        instruments?.trackProposal(proposal);
        if (proposal.kind === "accepted") {
          const { index, term } = proposal;
          machine.recordProposed({ index, term, batch });
          spans?.entries.proposed({ index, term, batch });
          if (mayAnnounceLate(batch))
            notices.markDeferrable(index, assigneesOf(batch), noticeDelayMsOf(batch.commands));
        }
        return proposal;
      },
    },
    committedLog: committedLog(storage, machine),
    applier: { ...redisApplier, apply },
    snapshots: restore,
    reader: redis.reader,
    storeProgress: (all) => redis.progress.enqueue(all),
    storeLogLines: (all) => redis.logWriter.enqueue(all),
    table: machine.table,
    schedules: machine.schedules,
    queues: machine.queues,
    operations: machine.operations,
    drains: machine.drains,
    types: machine.types,
    workerTable: machine.workers,
    aborted: machine.aborted,
    recoveredIndex: machine.recoveredIndex,
    definitions: machine.definitions,
    now,
    monotonicMs: () => clocks.monotonicMs(),
    slackMs: () => raft.slackMs,
    mayReleaseTasks: () => !sessions.isUnconfirmed,
    traceOf: spans && ((task) => spans.traceScheduled(task)),
    onStep:
      spans &&
      ((step) => spans.attempts.recordStep(step, machine.table.get(step.taskId), leader.workers)),
    version: () => machine.version.active,
    random: Math.random,
    keyring,
    toRejection: (error) => ({ outcome: { $case: "refused", value: problemFrom(error) } }),
    logger,
    onLost,
  });
  return leader;
}

// Connects a node's Raft to its storage and links, with the configured timing and limits.

function createRaft(
  parts: NodeParts,
  machine: QueueMachine,
  wiring: Pick<RaftNodeOptions, "transport" | "onRaftEvents" | "onQuorumOverdue" | "onFatal">,
): RaftNode {
  const { config, id, storage, logger, spans } = parts;
  const { raft } = config;
  return new RaftNode({
    id: nodeId(id),
    log: storage,
    ...wiring,
    stateMachine: machine,
    tickMs: raft.tickMs,
    repeat,
    electionTicks: raft.electionTicks,
    heartbeatTicks: raft.heartbeatTicks,
    idleHeartbeatTicks: Math.min(
      2 * raft.heartbeatTicks,
      Math.floor(raft.electionTicks / MIN_HEARTBEATS_PER_TIMEOUT),
    ),
    maxEntriesBytes: raft.maxAppendBytes,
    maxInflightMessages: raft.maxInflightAppends,
    maxUncommittedBytes: raft.maxUncommittedBytes,
    random: Math.random,
    snapshots: {
      everyEntries: raft.snapshotEveryEntries,
      everyBytes: raft.snapshotEveryBytes,
      keepEntries: raft.keepEntries,
      keepBytes: raft.keepBytes,
    },
    ...(spans && { onPersisted: (index) => spans.entries.persisted(index) }),
    onSnapshotFailed: (error) => logger.warn({ err: error }, "snapshot failed; will retry"),
  });
}
