// Wires up a node's three roles in crash detection: witness, worker and, while it leads, detector.
import { identityInterceptor } from "../../rpc/transport/caller-identity.js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { inquire, PresenceService } from "../api/workers/presence-service.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import { CrashDetector } from "../presence/crash-detector.js";
import { grpcDialer } from "../../worker/presence/grpc-dialer.js";
import { PresenceStreams } from "../../worker/presence/presence-streams.js";
import { HEALTHY_MS, WITNESS_CONTACT_MS } from "../../worker/presence/timing.js";
import { Witness } from "../presence/witness.js";
import type { WorkerRest } from "../presence/worker-rest.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { Consensus } from "./node-consensus.js";
import { advertisedAddress, type NodeParts } from "./node-parts.js";
import { members } from "./node-addresses.js";

/** An inquiry goes to every member. */
const MAX_CONNECTIONS = 256;

export function createPresenceService(
  { config, port, logger }: NodeParts,
  { machine }: Consensus,
  agent: WorkerAgent,
): PresenceService {
  // A different advertised port belongs to a proxy in front of this node.
  const isPortDirect = (config.nodes.advertise.port ?? port) === port;
  const ownAddress = advertisedAddress(config, port);
  const aliases = ownAddress.startsWith("127.0.0.1:") ? [`localhost:${port}`] : [];
  return new PresenceService({
    directAddresses: isPortDirect ? [ownAddress, ...aliases] : [],
    witness: new Witness(() => performance.now()),
    vouches: () => agent.leaseAgeMs < WITNESS_CONTACT_MS,
    maxSilenceMs: HEALTHY_MS,
    queuesOf: (id) => Array.from(machine.table.ofNode(id), ({ assignment }) => assignment.queue),
    log: logger,
  });
}

/** Starts crash detection, and returns the function that stops it. */
export function startCrashDetection(
  { config, id, clocks }: NodeParts,
  { raft, machine, leadership, sessions, addressOf, peerCredentials, caller }: Consensus,
  agent: WorkerAgent,
  rest: WorkerRest,
): () => void {
  if (!config.worker.fastTakeover) return () => undefined;
  const memberIds = (): string[] => members(raft).map((member) => member.id);
  const monotonicMs = (): number => clocks.monotonicMs();
  const openStreams = (): PresenceStreams =>
    new PresenceStreams({
      workerId: id,
      addresses: () => memberIds().flatMap((peer) => (peer === id ? [] : (addressOf(peer) ?? []))),
      dial: grpcDialer(peerCredentials, [identityInterceptor(caller)]),
      monotonicMs,
      isNeeded: () => !rest.isResting,
      onUncovered: () => agent.disconnected(),
    });
  const startDetector = (leader: QueueLeader): (() => void) => {
    // Each term has its own pool. A closed one drops its connections every few seconds, and an inquiry that fails
    // restarts the grace period.
    const clients = new ClientPool({
      credentials: peerCredentials,
      caller,
      maxPeers: MAX_CONNECTIONS,
    });
    const detector = new CrashDetector({
      workers: leader.workers,
      owners: () => machine.table.nodes(),
      members: memberIds,
      inquire: async (member, workerIds, timeoutMs) => {
        const address = addressOf(member);
        return address === undefined
          ? { kind: "unreachable" }
          : inquire(clients.clientsFor(address), workerIds, timeoutMs);
      },
      onCrashed: (workerId) => {
        if (!sessions.isUnconfirmed) leader.attempts.releaseCrashed(workerId);
      },
      monotonicMs,
    });
    return () => {
      detector.stop();
      clients.close();
    };
  };
  let streams: PresenceStreams | undefined;
  let stopDetector: (() => void) | undefined;
  rest.onWake(() => void streams?.wake());
  const unsubscribe = leadership.onChange(() => {
    // Before there is a leader this node has no tasks, and its peers may not be listening.
    if (leadership.leadership().kind !== "unknown") streams ??= openStreams();
    stopDetector?.();
    stopDetector = leadership.leader && startDetector(leadership.leader);
  });
  return () => {
    unsubscribe();
    streams?.stop();
    stopDetector?.();
  };
}
