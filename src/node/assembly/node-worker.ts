// The wiring of what a node works: its handlers, the agent that runs them while it holds the lease, the
// stream to the leader, and the end of all that when the node is to leave.
import { longLeaseMs, shortLeaseMs } from "../../platform/config/worker-schema.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { TaskAssignment } from "../../worker/attempts/attempt.js";
import { Executor } from "../../worker/attempts/executor.js";
import { NOWHERE } from "../../worker/attempts/handler-place.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import { storedLine, writeFailure, writeLine } from "./attempt-log.js";
import { HandlerCalls, type MeshAccess } from "../../worker/agent/handler-calls.js";
import { LeaderLink } from "../relay/leader-link.js";
import type { Consensus } from "./node-consensus.js";
import type { OwnAccount } from "./own-account.js";
import { NodeDrain } from "./node-drain.js";
import { createThreads, hostHello } from "./node-handlers.js";
import type { NodeParts } from "./node-parts.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { SPOKEN_VERSION } from "../../queue/state/mesh-version.js";
import { StallWatch } from "../../worker/agent/stall-watch.js";
import { WorkerAgent } from "../../worker/agent/worker-agent.js";

export function createAgent(
  parts: NodeParts,
  machine: QueueMachine,
  stalls: StallWatch,
  onLeaseChange: OwnAccount["leaseChanged"],
  access: MeshAccess,
): WorkerAgent {
  const calls = new HandlerCalls(access);
  const { config, id, handlers, host, storage, redis, clocks, spans } = parts;
  const threads = createThreads(config, spans && { mesh: config.mesh, instance: id });
  host?.onRenewed(() => threads.renew());
  const loggerOf = (assignment: TaskAssignment): Logger =>
    spans === undefined ? parts.logger : spans.loggerOf(parts.logger, assignment);
  const agent = new WorkerAgent({
    nodeId: id,
    leaseMs: shortLeaseMs(config.worker),
    table: machine.table,
    definitions: machine.definitions,
    bornAtIndex: storage.lastIndex(),
    executor: (report, progress, mayStart, keepLine) =>
      new Executor({
        slots: config.worker.concurrency,
        handlers,
        places: { thread: threads, host: host ?? NOWHERE },
        nowMs: () => clocks.wallMs(),
        report,
        mayStart,
        ask: (assignment, request, signal) => calls.answer(assignment, request, signal),
        failed: (assignment, result) => writeFailure(loggerOf(assignment), assignment, result),
        progress: (taskId, fence, percent) => progress({ taskId, fence, percent }),
        line: (assignment, line) => {
          writeLine(loggerOf(assignment), assignment, line);
          keepLine(assignment.taskId, assignment.fence, storedLine(assignment, line));
        },
      }),
    fetchDefinitions: async (ids) => {
      const found = await redis.reader.getDefinitions(ids);
      spans?.found(found.values());
      return found;
    },
    seals: parts.seals,
    monotonicMs: () => performance.now(),
    onLease: (leftMs) => host?.granted(leftMs),
    onLeaseChange,
    lookForStall: () => stalls.look(),
    logger: parts.logger,
  });
  stalls.onStall(longLeaseMs(config.worker), () => agent.stalled());
  return agent;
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
  { leadership, peerCredentials, caller }: Consensus,
  agent: WorkerAgent,
  state: () => Pick<WorkerHello, "draining" | "stalls" | "longestStallMs">,
): LeaderLink {
  const link = new LeaderLink({
    agent,
    ownAddress: description.address,
    leadership: () => leadership.leadership(),
    credentials: peerCredentials,
    caller,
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
      certificateTrouble: certificates?.trouble ?? access.trouble ?? keys.trouble ?? "",
      leaseMs: longLeaseMs(config.worker),
      speaks: SPOKEN_VERSION,
      attachedBy: "",
      attachment: 0,
      queues: [],
      ...state(),
    }),
  });
  host?.onStatus(() => link.helloChanged());
  host?.onRenewed(() => {
    link.helloChanged();
    // Where Redis is away the heartbeat writes them later.
    writer.update({ types: handlers.types }).catch(() => undefined);
  });
  certificates?.onTrouble(() => link.helloChanged());
  keys.onTrouble(() => link.helloChanged());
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
      // Where Redis is away the heartbeat writes it later.
      writer.update({ draining: true }).catch((error: unknown) => {
        logger.debug({ err: error }, "failed to publish the drained state to the registry");
      });
    },
    yieldLeadership: () => raft.yieldLeadership(),
    endWork: () => agent.drain(config.worker.drainGraceMs),
    logger,
  });
}

/** @param announce tells the leader what is counted */
export function createStallWatch({ config, logger }: NodeParts, announce: () => void): StallWatch {
  const leaseMs = longLeaseMs(config.worker);
  return new StallWatch({
    monotonicMs: () => performance.now(),
    countedMs: shortLeaseMs(config.worker),
    onCounted: (stallMs) => {
      const fields = { stallMs: Math.round(stallMs), leaseMs };
      logger.warn(fields, "the event loop stalled");
      announce();
    },
  });
}
