// Wires up a node's worker: its handlers, the agent that runs them under a lease, the stream to the leader, and
// draining.
import { MAX_PREFETCH } from "../../contract/worker-protocol.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import { longLeaseMs, shortLeaseMs } from "../../platform/config/worker-schema.js";
import { type Logger, logField } from "../../platform/telemetry/logger.js";
import type { DrainTable } from "../../queue/state/drain-table.js";
import { SUPPORTED_VERSION } from "../../queue/state/mesh-version.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import type { MeshAccess } from "../../worker/agent/handler-calls.js";
import { keepaliveIntervalMs } from "../../worker/agent/lease.js";
import { StallWatch } from "../../worker/agent/stall-watch.js";
import { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { TaskAssignment } from "../../worker/attempts/executor/attempt.js";
import type { FailedResult } from "../../worker/attempts/executor/executor.js";
import type { LogLine } from "../../worker/attempts/log-line.js";
import { WorkerRest } from "../presence/worker-rest.js";
import { SharedAttachStream } from "../relay/shared-attach-stream.js";
import { LeaderLink } from "../relay/leader-link.js";
import type { Consensus } from "./node-consensus.js";
import { createThreads, hostHello } from "./node-handlers.js";
import type { NodeParts } from "./node-parts.js";
import type { EventReporter } from "./event-log-wiring.js";
import { describeFailure } from "../../worker/attempts/outcome.js";
import { AssignmentLog } from "../tracing/assignment-log.js";

export function createAgent(
  parts: NodeParts,
  machine: QueueMachine,
  { stalls, rest }: { readonly stalls: StallWatch; readonly rest: WorkerRest },
  onLeaseChange: EventReporter["recordLeaseChange"],
  access: MeshAccess,
): WorkerAgent {
  const { config, id, handlers, host, storage, redis, clocks, spans } = parts;
  const threads = createThreads(config, spans && { mesh: config.mesh, instance: id });
  host?.onReloaded(() => threads.reload());
  const loggerOf = (assignment: TaskAssignment): Logger =>
    spans === undefined ? parts.logger : spans.loggerOf(parts.logger, assignment);
  const agent = new WorkerAgent({
    nodeId: id,
    leaseMs: shortLeaseMs(config.worker),
    table: machine.table,
    definitions: machine.definitions,
    keepsSlot: ({ assignment }) => machine.queues.keepsSlot(assignment),
    startupIndex: storage.lastIndex(),
    executor: {
      slots: config.worker.concurrency,
      handlers,
      places: host === undefined ? { thread: threads } : { thread: threads, host },
      nowMs: () => clocks.wallMs(),
      failed: (assignment, result) => writeFailure(loggerOf(assignment), assignment, result),
      line: (assignment, line) => writeLine(loggerOf(assignment), assignment, line),
    },
    mesh: access,
    fetchDefinitions: async (ids, minIndex) => {
      const found = await redis.definitions(ids, minIndex);
      spans?.trackTasks(found.values());
      return found;
    },
    keyring: parts.keyring,
    monotonicMs: () => performance.now(),
    onLease: (remainingMs) => host?.setLease(remainingMs),
    onLeaseChange,
    onAccepted: logAssignments(parts, machine),
    paceRequest: () => rest.paceRequest(),
    checkForStall: () => stalls.check(),
    logger: parts.logger,
  });
  stalls.onStall(longLeaseMs(config.worker), () => agent.stalled());
  rest.onWake(() => agent.renewLease());
  return agent;
}

export function createRest({ id, config, host }: NodeParts, machine: QueueMachine): WorkerRest {
  const { tickMs, heartbeatTicks } = config.raft;
  // The leader watches a resting node through its responses to idle heartbeats.
  const isWatched = 2 * heartbeatTicks * tickMs <= keepaliveIntervalMs(longLeaseMs(config.worker));
  const rest = new WorkerRest({
    // A user's handler could crash the process before its witnesses are back.
    mayRest: () => host === undefined && isWatched,
    monotonicMs: () => performance.now(),
  });
  machine.onApplied(() => {
    if (machine.table.busySlotsOf(id) > 0) rest.markBusy();
  });
  return rest;
}

/** Returns the agent's hook. Adds no listener if the lines would be discarded. */
function logAssignments(
  { id, logger, assignmentLogLevel: level }: NodeParts,
  machine: QueueMachine,
): AssignmentLog["accepted"] | undefined {
  if (!logger.isLevelEnabled(level)) return undefined;
  const log = new AssignmentLog(id, (fields, message) => logger[level](fields, message));
  machine.onApplied(({ changes }) => log.applied(changes));
  machine.onRestored(() => log.restored());
  return (running) => log.accepted(running);
}

export function createLeaderLink(
  {
    config,
    description,
    handlers,
    host,
    writer,
    meshId,
    id,
    certificates,
    access,
    keys,
  }: NodeParts,
  { leadership, sessions, peerCredentials, caller, fitness }: Consensus,
  { agent, rest }: { readonly agent: WorkerAgent; readonly rest: WorkerRest },
  state: () => Pick<WorkerHello, "draining" | "stalls" | "longestStallMs">,
): LeaderLink {
  const link = new LeaderLink({
    agent: {
      attached: (channel) => agent.attached(channel),
      detached: (channel) => agent.detached(channel),
      leaseGranted: (grant) => agent.leaseGranted(rest.handleGrant(grant)),
    },
    sessions,
    // A node applies only what is on its disk. It would hold a lease on tasks that it never learns of.
    leadership: () =>
      fitness.monitor.sidelinedBy === "stalled" ? { kind: "unknown" } : leadership.leadership(),
    credentials: peerCredentials,
    caller,
    stream: new SharedAttachStream(),
    hello: () => ({
      ...description,
      nodeId: id,
      labels: [...description.labels],
      types: [...handlers.types],
      examples: {
        types: handlers.types.filter((type) => !host?.types.some(({ name }) => name === type)),
      },
      meshId,
      ...hostHello(host),
      certificateTrouble: certificates?.problem ?? access.problem ?? keys.problem ?? "",
      leaseMs: longLeaseMs(config.worker),
      prefetch: MAX_PREFETCH,
      speaks: SUPPORTED_VERSION,
      attachedBy: "",
      attachment: 0,
      queues: [],
      ...state(),
    }),
  });
  host?.onStatusChange(() => link.resendHello());
  host?.onReloaded(() => {
    link.resendHello();
    // If Redis is unavailable, the heartbeat writes them later.
    writer.update({ types: handlers.types }).catch(() => undefined);
  });
  certificates?.onProblem(() => link.resendHello());
  keys.onProblem(() => link.resendHello());
  return link;
}

export function createDrain(
  { config, id, description, writer, logger }: NodeParts,
  { raft, machine }: Consensus,
  agent: WorkerAgent,
  announce: () => void,
): NodeDrain {
  return new NodeDrain({
    nodeId: id,
    startedAtMs: description.startedAtMs,
    drains: machine.drains,
    announce: () => {
      announce();
      // If Redis is unavailable, the heartbeat writes it later.
      writer.update({ draining: true }).catch((error: unknown) => {
        logger.debug({ err: error }, "failed to publish the drained state to the registry");
      });
    },
    yieldLeadership: () => raft.yieldLeadership(),
    drainTasks: () => agent.drain(config.worker.drainGraceMs),
    logger,
  });
}

/** @param announce reports the stall counts to the leader */
export function createStallWatch({ config, logger }: NodeParts, announce: () => void): StallWatch {
  const leaseMs = longLeaseMs(config.worker);
  return new StallWatch({
    monotonicMs: () => performance.now(),
    thresholdMs: shortLeaseMs(config.worker),
    onThresholdExceeded: (stallMs) => {
      const fields = { stallMs: Math.round(stallMs), leaseMs };
      logger.warn(fields, "the event loop stalled");
      announce();
    },
  });
}

// Writes the output of attempts to the node's log.

/**
 * Logs one line per unsuccessful attempt, so that it can be found from the node's log alone. The logger adds
 * the node ID.
 */
export function writeFailure(
  logger: Logger,
  { taskId, type, attempt }: TaskAssignment,
  result: FailedResult,
): void {
  const fields = {
    [logField.taskId]: taskId,
    [logField.taskType]: type,
    [logField.attempt]: attempt,
  };
  if (result.kind === "handed-back") {
    logger.warn(fields, `an attempt was handed back: ${result.reason}`);
    return;
  }
  const { name = "", message = "", stack = "" } = result.failure.error ?? {};
  const error = { type: name, message, stack };
  logger.warn({ ...fields, [logField.error]: error }, describeFailure(result));
}

/** Writes a handler's line to the node's log. */
function writeLine(logger: Logger, { taskId, type, attempt }: TaskAssignment, line: LogLine): void {
  if (!logger.isLevelEnabled(line.level)) return;
  const fields = line.fieldsJson === "" ? {} : { fields: JSON.parse(line.fieldsJson) as unknown };
  logger[line.level]({ taskId, taskType: type, attempt, ...fields }, line.message);
}

// Drains this node when the log records its drain. It stops taking work, finishes or hands back running tasks,
// and yields leadership. It remains a learner until its process exits.

export interface NodeDrainOptions {
  readonly nodeId: string;
  /** This process's start time. A drain of an earlier process does not apply to it. */
  readonly startedAtMs: number;
  readonly drains: Pick<DrainTable, "isDrained">;
  /** Notifies the leader and the registry. */
  readonly announce: () => void;
  /** Makes the node prefer to be a follower. */
  readonly yieldLeadership: () => void;
  /** Finishes or hands back running tasks. */
  readonly drainTasks: () => Promise<void>;
  readonly logger: Logger;
}

export class NodeDrain {
  readonly #options: NodeDrainOptions;
  #hasStarted = false;

  constructor(options: NodeDrainOptions) {
    this.#options = options;
  }

  /** Call after an entry is applied or a snapshot is restored. */
  check(): void {
    const { nodeId, startedAtMs, drains, logger } = this.#options;
    if (this.#hasStarted || !drains.isDrained(nodeId, startedAtMs)) return;
    this.#hasStarted = true;
    logger.info("this node is drained: it accepts no new tasks");
    this.#options.yieldLeadership();
    this.#options.announce();
    void this.#options.drainTasks().then(() => logger.info("no running tasks remain on this node"));
  }
}
