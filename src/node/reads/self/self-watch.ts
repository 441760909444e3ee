// Streams this node's status and events to watchers, at most a few times per second, with heartbeats in
// between. It does no work without watchers.
import { repeat } from "../../../platform/timers/repeat.js";
import {
  NodeStanding,
  type WatchNodeRequest,
  type WatchNodeResponse,
  type NodeLink,
  RaftRole,
  type TaskTotals,
} from "../../../gen/mesh/v1/node_watch.js";
import { type QueueChange, attemptStartedBy } from "../../../contract/worker-protocol.js";
import type { NodeRecord } from "../../../platform/discovery/records.js";
import { logIndex, type RaftStatus, type Role } from "../../../raft/index.js";
import { wireActiveRule } from "../../../rpc/links/link-rule-codec.js";
import type { StallWatch } from "../../../worker/agent/stall-watch.js";
import type { WorkerAgent } from "../../../worker/agent/worker-agent.js";
import type { NodeContext } from "../../context/node-context.js";
import { termRunsOf } from "../raft-log/term-runs.js";
import type { NodeEventLog } from "./node-event-log.js";

/** Poll interval. */
const POLL_INTERVAL_MS = 250;
/** Heartbeat interval. A longer silence means that the watcher has lost the node. */
const HEARTBEAT_INTERVAL_MS = 1_000;
/** The status is resent at this interval even if only its times have changed. */
const STATUS_RESEND_MS = 5_000;

export class SelfWatch {
  readonly #nodeEventLog: NodeEventLog;
  readonly #readStatus: () => NodeStanding;
  readonly #lastIndex: () => number;
  readonly #closing = new AbortController();

  constructor(nodeEventLog: NodeEventLog, status: () => NodeStanding, lastIndex: () => number) {
    this.#lastIndex = lastIndex;
    this.#nodeEventLog = nodeEventLog;
    this.#readStatus = status;
  }

  /** Yields everything after the position in `request`, until `signal` is aborted or the node stops. */
  async *watch(request: WatchNodeRequest, signal: AbortSignal): AsyncIterable<WatchNodeResponse> {
    const stop = new AbortController();
    const stopSignal = AbortSignal.any([stop.signal, signal, this.#closing.signal]);
    let wake = (): void => undefined;
    const stopPolling = repeat(() => wake(), POLL_INTERVAL_MS);
    stopSignal.addEventListener("abort", () => wake());
    const nextPoll = (): Promise<void> => new Promise((resolve) => (wake = resolve));
    try {
      yield* this.#updates(request, stopSignal, nextPoll);
    } finally {
      stopPolling();
      stop.abort();
    }
  }

  async *#updates(
    request: WatchNodeRequest,
    stopSignal: AbortSignal,
    nextPoll: () => Promise<void>,
  ): AsyncIterable<WatchNodeResponse> {
    const { process } = this.#nodeEventLog;
    let after = request.process === process ? request.after : 0;
    let lastSent: Uint8Array = new Uint8Array();
    let [lastSentAtMs, statusSentAtMs] = [Number.NEGATIVE_INFINITY, Number.NEGATIVE_INFINITY];
    const isHeartbeatDue = (): boolean =>
      performance.now() - lastSentAtMs >= HEARTBEAT_INTERVAL_MS - POLL_INTERVAL_MS / 2;
    while (!stopSignal.aborted) {
      const status = this.#readStatus();
      const content = NodeStanding.encode(withoutTimes(status)).finish();
      const events = [...this.#nodeEventLog.after(after)];
      const nowMs = performance.now();
      const hasUpdate =
        events.length > 0 ||
        Buffer.compare(content, lastSent) !== 0 ||
        nowMs - statusSentAtMs >= STATUS_RESEND_MS;
      if (hasUpdate || isHeartbeatDue()) {
        after = events.at(-1)?.sequence ?? after;
        lastSent = content;
        lastSentAtMs = nowMs;
        if (hasUpdate) statusSentAtMs = nowMs;
        const sentAtMs = this.#nodeEventLog.nowMs();
        yield {
          process,
          standing: hasUpdate ? status : undefined,
          happenings: events,
          nowMs: sentAtMs,
        };
      }
      // Without an entry or an event, little can have changed, and it can wait for the heartbeat.
      const isQuiet = (): boolean =>
        !stopSignal.aborted &&
        !hasUpdate &&
        this.#lastIndex() === status.log?.last &&
        this.#nodeEventLog.after(after).length === 0 &&
        !isHeartbeatDue();
      do await nextPoll();
      while (isQuiet());
    }
  }

  /** Ends every watch. */
  close(): void {
    this.#closing.abort();
  }
}

// Builds this node's own status: Raft, log, lease, work and links.

export interface NodeStatusParts {
  readonly description: Pick<NodeRecord, "address" | "concurrency" | "pid" | "labels">;
  readonly agent: WorkerAgent;
  readonly stalls: StallWatch;
  readonly silentMs: (ticks: number | undefined) => number | undefined;
  readonly totals: TaskTotals;
}

const ROLES: Readonly<Record<Role, RaftRole>> = {
  follower: RaftRole.FOLLOWER,
  "pre-candidate": RaftRole.PRE_CANDIDATE,
  candidate: RaftRole.CANDIDATE,
  leader: RaftRole.LEADER,
};

export function buildNodeStatus(node: NodeContext, parts: NodeStatusParts): NodeStanding {
  const { id, raft, machine, storage, localLinks } = node;
  const { address, concurrency, pid, labels } = parts.description;
  const rules = localLinks?.table.rules() ?? [];
  const status = raft.status();
  const leaseLeftMs = parts.agent.leaseRemainingMs;
  const silentMs = parts.silentMs(status.ticksSinceLeaderContact);
  return {
    id,
    address,
    concurrency,
    pid,
    labels: [...labels],
    role: roleOf(status),
    term: status.term,
    votedFor: status.vote ?? "",
    leaderId: status.leader ?? "",
    heardLeaderMsAgo: silentMs,
    leaseLeftMs: leaseLeftMs === undefined ? undefined : Math.ceil(leaseLeftMs),
    log: {
      first: storage.firstIndex(),
      last: status.lastIndex,
      durable: status.persistedIndex,
      commit: status.commit,
      applied: status.applied,
      snapshot: raft.snapshotIndex,
    },
    logTerms: termRunsOf(storage.firstIndex(), status.lastIndex, (index) =>
      raft.termAt(logIndex(index)),
    ),
    running: machine.table.busySlotsOf(id),
    ...machine.statistics.of(id),
    stalls: parts.stalls.counts().stalls,
    links: linksOf(node, status),
    rules: rules.filter(({ from, to }) => from === id || to === id).map(wireActiveRule),
    totals: { ...parts.totals },
  };
}

/** The status without the fields that change with time alone, for detecting real changes. */
function withoutTimes(status: NodeStanding): NodeStanding {
  return {
    ...status,
    heardLeaderMsAgo: undefined,
    leaseLeftMs: status.leaseLeftMs === undefined ? undefined : 1,
    links: status.links.map((link) => ({ ...link, roundTripMs: undefined })),
    rules: status.rules.map((rule) => ({ ...rule, healsInMs: 0 })),
  };
}

function roleOf({ id, role, membership }: RaftStatus): RaftRole {
  const isLearner = membership.learners.some((member) => member.id === id);
  return isLearner && role === "follower" ? RaftRole.LEARNER : ROLES[role];
}

function linksOf({ links, logTime }: NodeContext, { peers }: RaftStatus): NodeLink[] {
  return links.status().map(({ to, connected }) => ({
    to,
    connected,
    roundTripMs: connected ? logTime.exchange.roundTripMs(to) : undefined,
    matchIndex: peers.find(({ id }) => id === to)?.match,
  }));
}

/** Adds the changes of an applied entry to this process's totals. Readers compute rates from the differences. */
export function countChanges(totals: TaskTotals, changes: readonly QueueChange[]): void {
  for (const change of changes) {
    if (attemptStartedBy(change) !== undefined) totals.started += 1;
    if (change.kind === "submitted") totals.submitted += 1;
    else if (change.kind === "finished") {
      if (change.finish.outcome?.$case === "completed") totals.completed += 1;
      else totals.failed += 1;
    }
  }
}
