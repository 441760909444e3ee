// Reports this node's view of the mesh: Raft, links, Redis and task counts.
import { isExternalWorker } from "../../contract/input/identifiers.js";
import {
  type ClusterMember,
  type GetClusterRequest,
  type GetClusterResponse,
  type Link,
  type TaskCounts,
  WatchClusterResponse,
  WorkerState,
} from "../../gen/mesh/v1/cluster_service.js";
import type { FitnessFinding, MachineAddresses } from "../../gen/mesh/v1/fitness.js";
import type { Member, RaftStatus } from "../../raft/index.js";
import type { ClusterReads } from "../api/handlers.js";
import type { NodeContext } from "../context/node-context.js";
import { BRIEF_CATCH_UP_TIMEOUT_MS, readCurrent } from "./catch-up.js";
import { unlessUnavailable } from "../../queue/redis/api-errors.js";
import { WorkerView } from "./worker-view.js";
import { maxBodyBytes } from "../../platform/config/scheduling-schema.js";

interface FitnessView {
  readonly monitor: { findings(): FitnessFinding[]; readonly machines: MachineAddresses[] };
  readonly failover: { readonly announcedMs: number } | undefined;
}

export class ClusterView implements ClusterReads {
  readonly #node: NodeContext;
  readonly #fitness: FitnessView;
  readonly workers: WorkerView;
  /** Notifies watchers. Call its `notify` after any change. */
  readonly changes = new ClusterWatch(() => this.#state());

  constructor(
    node: NodeContext,
    readonly statistics: ClusterReads["statistics"],
    fitness: FitnessView,
  ) {
    this.#fitness = fitness;
    this.#node = node;
    this.workers = new WorkerView(node);
    const refresh = (): void => this.changes.notify();
    node.leadership.onChange(refresh);
    node.raft.onMembership(refresh);
    node.registry.watch.onChange(refresh);
    node.redis.onChange(refresh);
  }

  /** The current view of the mesh. Task counts are omitted while Redis is unavailable. */
  async cluster({ withoutCounts }: GetClusterRequest): Promise<GetClusterResponse> {
    const { config, meshId, raft, machine, redis } = this.#node;
    const { monitor, failover } = this.#fitness;
    const status = raft.status();
    const counts = withoutCounts ? undefined : await unlessUnavailable(this.#counts());
    const members = this.#members(status);
    return {
      meshName: config.mesh,
      meshId,
      ...this.#summary(),
      lastIndex: status.lastIndex,
      commitIndex: status.commit,
      appliedIndex: status.applied,
      redisAppliedIndex: redis.appliedWatch.appliedIndex,
      members,
      removed: withoutCounts ? undefined : { ids: this.#removedIds(members) },
      links: this.#links(),
      counts,
      contradictions: machine.table.conflict === undefined ? [] : [machine.table.conflict],
      version: machine.version.active,
      slackMs: Math.round(raft.slackMs) || undefined,
      balancerPolicy: config.balancer.policy,
      maxDataBytes: maxBodyBytes(config.limits),
      fitness: { findings: monitor.findings(), machines: monitor.machines },
      redisWaitMs: failover?.announcedMs || undefined,
      nowMs: this.#node.now(),
    };
  }

  #removedIds(members: readonly ClusterMember[]): string[] {
    const drained = this.#node.machine.drains.toSnapshot().map(({ nodeId }) => nodeId);
    return drained.filter((id) => !isExternalWorker(id) && members.every((one) => one.id !== id));
  }

  /** Omits those whose first response to a new leader may be in flight, because these faults are remembered. */
  unreachableMembers(): string[] {
    const members = this.#members(this.#node.raft.status());
    return members
      .filter(
        ({ id, reachable, matchIndex }) =>
          !reachable && (matchIndex > 0 || !this.#node.links.isConnected(id)),
      )
      .map(({ id }) => id);
  }

  /** The state now and after each change, until `signal` is aborted. */
  watchCluster(signal: AbortSignal): AsyncIterable<WatchClusterResponse> {
    return this.changes.watch(signal);
  }

  #state(): WatchClusterResponse {
    // Only the leader knows the state of the workers.
    const isLeader = this.#node.leadership.leader !== undefined;
    const members = this.workers.list().map(({ id, address, role, state }) => ({
      id,
      address,
      role,
      state: isLeader ? state : WorkerState.UNSPECIFIED,
    }));
    return { ...this.#summary(), members };
  }

  /** The leader and the state of Redis. */
  #summary() {
    const { id: nodeId, raft, redis, addressOf } = this.#node;
    const { term, leader: leaderId = "" } = raft.softState;
    const { connected, error } = redis.state;
    return {
      nodeId,
      term,
      leaderId,
      leaderAddress: leaderId === "" ? "" : (addressOf(leaderId) ?? ""),
      redis: { connected, error: this.#redisError(connected, error) },
    };
  }

  #redisError(connected: boolean, error: string | undefined): string {
    if (!connected) return error ?? "not connected";
    const redisState = this.#node.leadership.leader?.redisState;
    if (redisState !== undefined && redisState.kind !== "in-sync") return redisState.reason;
    return this.#node.writer.lastErrorReply ?? "";
  }

  async #counts(): Promise<TaskCounts> {
    const { leadership, machine, redis } = this.#node;
    if (redis.state.connected && leadership.leader?.redisState.kind === "in-sync")
      await redis.appliedWatch
        .waitFor(machine.appliedIndex, BRIEF_CATCH_UP_TIMEOUT_MS)
        .catch(() => false);
    const { queues, ...counts } = await readCurrent(this.#node, () => redis.reader.counts());
    const { table, queues: controls } = machine;
    // Redis stores prefetched tasks as running. Those without a slot are shown as pending.
    const waiting = table.awaitingSlot();
    const prefetched = new Map<string, number>();
    for (const {
      assignment: { queue },
    } of waiting)
      prefetched.set(queue, (prefetched.get(queue) ?? 0) + 1);
    // Redis may also trail the table, and still count tasks that have finished.
    const limit =
      waiting.size > 0 ? table.size - waiting.size : Math.max(table.size, this.#totalSlots());
    const running = Math.min(counts.running, limit);
    return {
      ...counts,
      running,
      pending: counts.pending + counts.running - running,
      queues: queues.map(({ name, pending }) => ({
        name,
        pending: pending + (prefetched.get(name) ?? 0),
        paused: controls.isPaused(name),
      })),
    };
  }

  /** The total slots of all workers, which only the leader knows. */
  #totalSlots(): number {
    const workers = this.#node.leadership.leader?.workers;
    if (workers === undefined) return Infinity;
    return [...workers.all()].reduce((sum, { hello }) => sum + hello.concurrency, 0);
  }

  #members(status: RaftStatus): ClusterMember[] {
    const { voters, outgoing, learners } = status.membership;
    const byId = new Map<string, { readonly member: Member; readonly voter: boolean }>();
    for (const member of learners) byId.set(member.id, { member, voter: false });
    for (const member of [...voters, ...outgoing]) byId.set(member.id, { member, voter: true });
    return [...byId.values()].map(({ member, voter }) => this.#member(member, voter, status));
  }

  #member({ id, address }: Member, voter: boolean, status: RaftStatus): ClusterMember {
    const { id: nodeId, links, addressOf, leadership } = this.#node;
    const peer = status.peers.find((candidate) => candidate.id === id);
    const isSelf = id === nodeId;
    return {
      id,
      address: addressOf(id) ?? address,
      role: this.workers.roleOf(id),
      voter,
      matchIndex: isSelf ? status.lastIndex : (peer?.match ?? 0),
      reachable: isReachable({
        isSelf,
        recentActive: peer?.recentActive,
        isUnprovenVoter: voter && peer?.match === 0 && leadership.leader !== undefined,
        isConnected: links.isConnected(id),
        worker: leadership.leader?.workers.get(id),
      }),
    };
  }

  #links(): Link[] {
    const { id: nodeId, links, localLinks } = this.#node;
    return links.status().map((link) => ({
      from: nodeId,
      ...link,
      impaired: localLinks?.isImpaired(link.to) ?? false,
    }));
  }
}

// Streams changes of the leader, the members and the state of Redis. Watchers get the latest state, never a
// backlog of older ones.

/** Poll interval while there are watchers, for changes that raise no event, such as a node going silent. */
const POLL_INTERVAL_MS = 200;

class ClusterWatch {
  readonly #state: () => WatchClusterResponse;
  readonly #waiters = new Set<() => void>();
  #isClosed = false;

  /** @param state returns the current state */
  constructor(state: () => WatchClusterResponse) {
    this.#state = state;
  }

  /** Call when the state may have changed. */
  notify(): void {
    for (const wake of this.#waiters) wake();
  }

  /** Yields the current state and each change, until `signal` is aborted. */
  async *watch(signal: AbortSignal): AsyncIterable<WatchClusterResponse> {
    let lastSent: Uint8Array = new Uint8Array();
    while (!signal.aborted && !this.#isClosed) {
      const state = this.#state();
      const encoded = WatchClusterResponse.encode(state).finish();
      const hasChanged = Buffer.compare(encoded, lastSent) !== 0;
      lastSent = encoded;
      if (hasChanged) yield state;
      else await this.#waitForChange(signal);
    }
  }

  /** Ends every watch. */
  close(): void {
    this.#isClosed = true;
    this.notify();
  }

  #waitForChange(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        this.#waiters.delete(wake);
        signal.removeEventListener("abort", wake);
        clearTimeout(timer);
        resolve();
      };
      this.#waiters.add(wake);
      signal.addEventListener("abort", wake, { once: true });
      const timer = setTimeout(wake, POLL_INTERVAL_MS);
    });
  }
}

// Decides whether a member is reachable, as a pure function of what this node knows.

export interface ReachabilityInputs {
  readonly isSelf: boolean;
  /**
   * Whether the member has responded since the last check-quorum. Each check resets it, so false is
   * inconclusive. Undefined unless this node leads.
   */
  readonly recentActive: boolean | undefined;
  /** Whether it is a voter that has acknowledged no entry to this leader. */
  readonly isUnprovenVoter: boolean;
  /** Whether the connection is up. It stays up to a frozen process. */
  readonly isConnected: boolean;
  /** Its state as a worker of the leader, if known. */
  readonly worker: { readonly connected: boolean; readonly silent: boolean } | undefined;
}

/** A member is reported unreachable only on evidence. A frozen former leader leaves none but its silence. */
export function isReachable({
  isSelf,
  recentActive,
  isUnprovenVoter,
  isConnected,
  worker,
}: ReachabilityInputs): boolean {
  if (isSelf || recentActive === true) return true;
  const isLost = worker === undefined ? isUnprovenVoter : !worker.connected || worker.silent;
  return isConnected && !isLost;
}
