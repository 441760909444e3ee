// While this node leads, maintains the membership. New nodes become learners, and learners replace missing,
// dead or drained voters. membership-plan.ts decides the changes, and this module makes them one at a time.
import { repeat, type StopRepeating } from "../../platform/timers/repeat.js";
import type { JoinMeshResponse } from "../../gen/mesh/v1/membership_service.js";
import {
  type Member,
  nodeId,
  NodeStopped,
  ProposalLost,
  ProposalRefused,
  type RaftStatus,
} from "../../raft/index.js";
import type { NodeContext } from "../context/node-context.js";
import { type JoinRequest, JoinRequests } from "./join-requests.js";
import { type MemberState, MemberWatch } from "./member-watch.js";
import {
  type MemberView,
  type MembershipView,
  type MembershipStep,
  planMembership,
  type NonMember,
} from "./membership-plan.js";

/** Election timeouts without a response after which a member is silent. */
const SILENT_TIMEOUTS = 2;
/** Election timeouts for which a member must have been responsive before a change relies on it. */
const STEADY_TIMEOUTS = 4;
/** Checks per election timeout. A follower's activity flag is reset after each timeout. */
const POLLS_PER_TIMEOUT = 4;
/** A longer gap between checks is a stall of this process, and does not count as silence. */
const MAX_MISSED_POLLS = 2;

const LEADER_STATE: MemberState = {
  alive: true,
  aliveForMs: Infinity,
  silentForMs: 0,
  caughtUp: true,
};

export class MembershipReconciler {
  readonly #node: NodeContext;
  readonly #stopWatching: () => void;
  readonly #stopPolling: StopRepeating;
  /** Minimum time without a leader before an election. */
  readonly #electionTimeoutMs: number;
  readonly #pollIntervalMs: number;
  readonly #joins = new JoinRequests();
  #watch: { readonly term: number; readonly members: MemberWatch } | undefined;
  #polledAtMs = performance.now();
  #isChanging = false;

  constructor(node: NodeContext) {
    this.#node = node;
    this.#electionTimeoutMs = node.config.raft.electionTicks * node.config.raft.tickMs;
    this.#pollIntervalMs = this.#electionTimeoutMs / POLLS_PER_TIMEOUT;
    this.#stopPolling = repeat(() => this.#poll(), this.#pollIntervalMs);
    this.#stopWatching = node.registry.watch.onChange(() => this.check());
  }

  /**
   * Admits a process without a log, first removing any member with the same name. Resolves when it is a
   * learner, or after a timeout with the obstacle.
   */
  async join(request: JoinRequest & { readonly speaks: number }): Promise<JoinMeshResponse> {
    const { version, raft } = this.#node;
    if (request.speaks < version()) {
      const reason = `the mesh uses version ${version()}, which ${request.id} does not support: upgrade the node`;
      return { admitted: false, reason, incarnation: 0 };
    }
    const admission = this.#joins.add(request, () => this.#describeObstacle(request.id));
    this.check();
    const reason = await admission;
    const admitted = raft.status().membership.learners.find(({ id }) => id === nodeId(request.id));
    if (reason !== undefined) return { admitted: false, reason, incarnation: 0 };
    if (admitted === undefined)
      return { admitted: false, reason: "the node was removed after admission", incarnation: 0 };
    return { admitted: true, reason: "", incarnation: admitted.incarnation ?? 0 };
  }

  /** Call when the registry, the leader or the drains may have changed. */
  check(): void {
    if (this.#isChanging) return;
    const view = this.#view();
    if (view === undefined) return;
    const steadyMs = STEADY_TIMEOUTS * this.#electionTimeoutMs;
    const step = planMembership(view, { ...this.#node.config.nodes, steadyMs });
    if (step === undefined) return;
    this.#isChanging = true;
    void this.#applyStep(step).then((isApplied) => {
      this.#isChanging = false;
      if (isApplied) this.check();
    });
  }

  /** Stops making changes, and rejects pending join requests. */
  stop(): void {
    this.#stopPolling();
    this.#stopWatching();
    this.#joins.close();
  }

  #poll(): void {
    const nowMs = performance.now();
    const elapsedMs = Math.min(nowMs - this.#polledAtMs, MAX_MISSED_POLLS * this.#pollIntervalMs);
    this.#polledAtMs = nowMs;
    const { raft } = this.#node;
    const status = raft.softState.role === "leader" ? raft.status() : undefined;
    if (status?.role !== "leader") {
      this.#watch = undefined;
      return;
    }
    this.#memberWatch(status.term).observe(status, elapsedMs);
    this.check();
  }

  #memberWatch(term: number): MemberWatch {
    if (this.#watch?.term !== term) {
      const watchOptions = {
        aliveWithinMs: SILENT_TIMEOUTS * this.#electionTimeoutMs,
        roundMs: this.#electionTimeoutMs,
      };
      this.#watch = { term, members: new MemberWatch(watchOptions) };
    }
    return this.#watch.members;
  }

  /** Undefined if this node is not an open leader, or the last change is still in progress. */
  #view(): MembershipView | undefined {
    const { raft, meshId, registry, machine, leadership } = this.#node;
    // An open leader has applied everything committed before its term, including drains.
    if (leadership.leader === undefined) return undefined;
    const status = raft.status();
    const { voters, learners, outgoing } = status.membership;
    if (status.role !== "leader" || outgoing.length > 0 || status.membershipIndex > status.commit) {
      return undefined;
    }
    const members = [
      ...voters.map((member) => this.#memberView(member, true, status)),
      ...learners.map((member) => this.#memberView(member, false, status)),
    ];
    const memberIds = new Set(members.map(({ id }) => id));
    const nonMembers = new Map<string, NonMember>();
    for (const record of registry.watch.records()) {
      const { id, address, incarnation = 0 } = record;
      if (record.meshId !== meshId || machine.drains.isDrained(id, record.startedAtMs)) continue;
      nonMembers.set(id, { id, address, incarnation });
    }
    // The membership index increases with each change, so it distinguishes a new log from earlier ones with the
    // same name.
    const incarnation = status.membershipIndex;
    for (const { id, address } of this.#joins.all()) {
      nonMembers.set(id, { id, address, incarnation });
    }
    return {
      leaderId: status.id,
      members,
      nonMembers: [...nonMembers.values()].filter(({ id }) => !memberIds.has(id)),
    };
  }

  #memberView(
    { id, address, incarnation = 0 }: Member,
    voter: boolean,
    status: RaftStatus,
  ): MemberView {
    const { registry, meshId, machine, leadership } = this.#node;
    const record = registry.watch.get(id);
    const registered = record?.meshId === meshId && (record.incarnation ?? 0) >= incarnation;
    const worker = leadership.leader?.workers.get(id);
    const hello = worker?.connected === true ? worker.hello : undefined;
    const startedAtMs = hello?.startedAtMs ?? (registered ? record.startedAtMs : undefined);
    const isRecordCurrent = registered && registry.watch.redisReachable;
    return {
      id,
      address,
      incarnation,
      voter,
      ...(id === status.id ? LEADER_STATE : this.#stateOf(id, status.term)),
      draining: machine.drains.isDrained(id, startedAtMs),
      registered,
      announcedAddress: hello?.address ?? (isRecordCurrent ? record.address : undefined),
      lostState: this.#joins.has(id),
    };
  }

  /** A broken connection reveals an exited process sooner than silence does. */
  #stateOf(id: string, term: number): MemberState {
    const state = this.#memberWatch(term).stateOf(id);
    return { ...state, alive: state.alive && this.#node.links.isConnected(id) };
  }

  async #applyStep({ reason, ids, changes }: MembershipStep): Promise<boolean> {
    const { raft, logger } = this.#node;
    try {
      const logIndex = await raft.changeMembership(changes);
      logger.info({ reason, members: ids, logIndex }, "the membership changed");
      if (reason === "joined") for (const id of ids) this.#joins.markAdmitted(id);
      return true;
    } catch (error) {
      // Rejected, or lost with the leadership. The next check retries, on this node or the new leader.
      const isExpected =
        error instanceof ProposalRefused ||
        error instanceof ProposalLost ||
        error instanceof NodeStopped;
      if (!isExpected) throw error;
      logger.debug({ err: error, reason, members: ids }, "the membership did not change");
      return false;
    }
  }

  /** Why a process under this name cannot join yet. */
  #describeObstacle(id: string): string {
    const { membership, role, term } = this.#node.raft.status();
    const includesId = (members: readonly { readonly id: string }[]): boolean =>
      members.some((member) => member.id === nodeId(id));
    if (role !== "leader") return "the contacted node is no longer the leader";
    if (!includesId(membership.voters) && !includesId(membership.learners)) {
      return "its admission is not committed yet";
    }
    return this.#stateOf(id, term).alive
      ? `another process is running as ${id}: stop it, or use a different ID`
      : `the previous ${id} cannot be removed while a majority of the voters is unreachable`;
  }
}
