// Describes the workers for operators, as the leader knows them: the mesh's members and the external workers
// attached to them, with their load.
import {
  NodeRole,
  type Worker,
  WorkerReachability,
  WorkerState,
} from "../../gen/mesh/v1/cluster_service.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";
import { declaredQueuesOf } from "../../queue/balancing/home-queues.js";
import type {
  AttachedWorker,
  Reachability,
} from "../../queue/leader/scheduler/worker-directory.js";
import type { NodeContext } from "../context/node-context.js";

const { UNSPECIFIED, DIRECT, THROUGH_PEERS, NONE } = WorkerReachability;
const REACHABILITY: Readonly<Record<Reachability, WorkerReachability>> = {
  direct: DIRECT,
  "through-peers": THROUGH_PEERS,
  none: NONE,
};

export class WorkerView {
  readonly #node: NodeContext;
  constructor(node: NodeContext) {
    this.#node = node;
  }

  /** Every member, sorted by ID. Fields that only the leader knows are blank on other nodes. */
  list(): Worker[] {
    const { raft, leadership } = this.#node;
    const { membership } = raft.status();
    const ids = [...membership.voters, ...membership.learners].map(({ id }) => String(id));
    const workers = leadership.leader?.workers;
    return ids.sort().map((id) => this.#describe(id, workers?.get(id)));
  }

  /** The external workers, sorted by ID. Empty unless this node leads. */
  external(): Worker[] {
    const { leadership, machine } = this.#node;
    const workers = leadership.leader?.workers;
    if (workers === undefined) return [];
    const attached = Array.from(workers.all(), ({ id }) => id).filter((id) => !workers.hasLeft(id));
    // A worker that has been silent since before the election is known only by its tasks.
    return [...new Set([...attached, ...machine.table.nodes()])]
      .filter(isExternalWorker)
      .sort()
      .map((id) => this.#describe(id, workers.get(id)));
  }

  #describe(id: string, attached: AttachedWorker | undefined): Worker {
    const { machine, addressOf, logTime } = this.#node;
    const hello = attached?.hello;
    const attempts = this.#node.leadership.leader?.attempts;
    return {
      id,
      address: hello?.address ?? addressOf(id) ?? "",
      role: this.roleOf(id),
      state: this.#stateOf(id, attached),
      concurrency: hello?.concurrency ?? 0,
      running: machine.table.busySlotsOf(id),
      ...machine.statistics.of(id),
      labels: hello?.labels ?? [],
      types: hello?.types ?? [],
      lastSeenMs: attached === undefined ? 0 : toWallMs(attached.lastGrantMs),
      host: hello?.host ?? "",
      pid: hello?.pid ?? 0,
      version: hello?.version ?? "",
      relativeServiceTime: attached?.serviceTimes.overall ?? 1,
      stalls: hello?.stalls ?? 0,
      longestStallMs: hello?.longestStallMs ?? 0,
      heldTypes: hello?.heldTypes ?? [],
      handlerTrouble: hello?.handlerTrouble ?? "",
      certificateTrouble: hello?.certificateTrouble ?? "",
      blockingTypes: hello?.blockingTypes ?? [],
      reachability: attached === undefined ? UNSPECIFIED : REACHABILITY[attached.reachability],
      clockAheadMs: logTime.clock.clockAheadMs(id),
      attachedBy: hello?.attachedBy ?? "",
      queues: hello?.queues ?? [],
      homeQueues: hello === undefined ? [] : declaredQueuesOf(hello),
      paused: hello?.paused,
      releaseInMs: attempts?.releaseInMs(id, performance.now()),
    };
  }

  #stateOf(id: string, attached: AttachedWorker | undefined): WorkerState {
    const { raft, leadership, machine } = this.#node;
    if (this.hasCommittedDrain(id)) {
      const { voters, outgoing } = raft.status().membership;
      const isVoter = [...voters, ...outgoing].some((member) => member.id === id);
      const isDrained = !isVoter && machine.table.countOfNode(id) === 0;
      return isDrained ? WorkerState.DRAINED : WorkerState.DRAINING;
    }
    // A frozen node keeps its connection but sends no keepalives: that is "silent".
    if (attached?.connected !== true || attached.silent) return WorkerState.LOST;
    const draining = leadership.leader?.workers.isDraining(attached) ?? attached.draining;
    return draining ? WorkerState.DRAINING : WorkerState.ACTIVE;
  }

  /** Whether a drain of the node has been committed. */
  hasCommittedDrain(id: string): boolean {
    const { leadership, machine } = this.#node;
    return machine.drains.isDrained(id, leadership.leader?.workers.get(id)?.hello.startedAtMs);
  }

  /** The start time of the process with this ID, or 0 if none is known. */
  startedAtMsOf(id: string): number {
    return this.#node.leadership.leader?.workers.get(id)?.hello.startedAtMs ?? 0;
  }

  /** Role of a member, as this node knows it. */
  roleOf(id: string): NodeRole {
    if (isExternalWorker(id)) return NodeRole.EXTERNAL;
    const { raft } = this.#node;
    const { membership } = raft.status();
    if (membership.learners.some((member) => member.id === id)) return NodeRole.LEARNER;
    return raft.softState.leader === id ? NodeRole.LEADER : NodeRole.FOLLOWER;
  }
}

/** Converts the leader's monotonic time to wall clock time. */
function toWallMs(monotonicMs: number): number {
  return Math.round(Date.now() - (performance.now() - monotonicMs));
}
