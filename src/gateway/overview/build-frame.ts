// Builds a frame from each node's own report, the leader's view and the gateway's state. It is pure.
import type { ActiveLinkRule } from "../../gen/mesh/v1/chaos_service.js";
import { WORKER } from "../../contract/resources/cluster.js";
import {
  NodeRole,
  type Worker,
  WorkerReachability,
  WorkerState,
} from "../../gen/mesh/v1/cluster_service.js";
import { type NodeStanding, RaftRole } from "../../gen/mesh/v1/node_watch.js";
import { alignLogs } from "./align-logs.js";
import { assessHealth, machineFindingsOf } from "./health.js";
import type { HeldState } from "../process-control.js";
import type {
  Frame,
  FrameContent,
  FrameLink,
  FrameNode,
  FrameWorker,
  FrameRole,
  NodeState,
  Rates,
} from "../../contract/resources/overview.js";
import type { PollResult } from "./cluster-poller.js";
import { TASK_COUNTS } from "../../contract/resources/queue.js";

/** The gateway's view of one node. */
export interface FollowedNode {
  readonly id: string;
  readonly address: string;
  /** Undefined if the node has never reported. */
  readonly nodeStatus: NodeStanding | undefined;
  readonly silentForMs: number | undefined;
  /** The process fault injected through this gateway, if any. */
  readonly held: HeldState | undefined;
}

export interface FrameParts {
  readonly atMs: number;
  readonly nodes: readonly FollowedNode[];
  readonly lastPoll: PollResult;
  /** The latest successful responses, used if those of the last poll are missing. */
  readonly lastKnown: PollResult;
  readonly rates: Rates;
  /** This gateway's link rules. */
  readonly rules: readonly ActiveLinkRule[];
  readonly registryError: string | undefined;
  readonly certificateProblem: string | undefined;
  readonly chaos: Frame["chaos"];
  readonly readOnly: boolean;
}

const ROLES: Readonly<Record<RaftRole, FrameRole>> = {
  [RaftRole.LEADER]: "leader",
  [RaftRole.FOLLOWER]: "follower",
  [RaftRole.CANDIDATE]: "candidate",
  [RaftRole.PRE_CANDIDATE]: "pre-candidate",
  [RaftRole.LEARNER]: "learner",
  [RaftRole.UNSPECIFIED]: "unknown",
  [RaftRole.UNRECOGNIZED]: "unknown",
};

const STATES: Readonly<Partial<Record<WorkerState, NodeState>>> = {
  [WorkerState.DRAINING]: "draining",
  [WorkerState.DRAINED]: "drained",
  [WorkerState.LOST]: "lost",
};

/** Sorts n2 before n10. */
const NAME_COLLATOR = new Intl.Collator("en", { numeric: true });
const NO_LOG = { first: 0, last: 0, durable: 0, commit: 0, applied: 0, snapshot: 0 };

export function buildFrame(parts: FrameParts): FrameContent {
  const { atMs, lastPoll, lastKnown, nodes, rates, chaos } = parts;
  const { cluster } = lastKnown;
  const workers = new Map((lastKnown.leader?.workers ?? []).map((worker) => [worker.id, worker]));
  const isListed = (one: string): boolean =>
    cluster === undefined ||
    workers.has(one) ||
    cluster.members.some((member) => member.id === one);
  const shown = nodes
    .filter((node) => node.silentForMs === undefined || isListed(node.id))
    .sort((a, b) => NAME_COLLATOR.compare(a.id, b.id));
  const { term, leaderId } = leadershipOf(shown);
  const { status, findings } = assessHealth({
    cluster: lastPoll.cluster,
    leader: lastPoll.leader,
    registryError: parts.registryError,
    certificateProblem: parts.certificateProblem,
  });
  const { connected = false, error = "" } = lastPoll.cluster?.redis ?? {};
  const sampled = shown.map((node) => ({
    ...nodeOf(node, workers.get(node.id), leaderId === node.id),
    ...workOf(
      node,
      lastPoll.leader?.workers.find(({ id }) => id === node.id),
    ),
  }));
  const leaderLinks = shown.find(({ id }) => id === leaderId)?.nodeStatus?.links ?? [];
  const voters =
    cluster?.members.filter(({ voter }) => voter) ??
    sampled.filter(({ role }) => role !== "learner");
  const aligned = alignLogs(sampled, {
    term,
    leaderId,
    voterIds: voters.map(({ id }) => id),
    matchIndexes: new Map(leaderLinks.map(({ to, matchIndex = 0 }) => [to, matchIndex])),
  });
  return {
    atMs,
    mesh: cluster?.meshName ?? "",
    health: { status, reasons: findings },
    findings: machineFindingsOf(lastPoll.cluster),
    term,
    leaderId,
    nodes: aligned.nodes,
    workers: [...workers.values()].filter(({ role }) => role === NodeRole.EXTERNAL).map(workerOf),
    links: linksOf(parts, shown),
    redis: {
      connected,
      appliedIndex:
        cluster === undefined ? null : Math.min(cluster.redisAppliedIndex, aligned.maxCommit),
      error: error === "" ? null : error,
    },
    rates,
    counts: cluster?.counts
      ? TASK_COUNTS.value({ ...cluster.counts, pendingByPriority: [] })
      : null,
    chaos,
    readOnly: parts.readOnly,
  };
}

/**
 * Uses the highest term among the reporting nodes, because a leader of an older term is stale. If no node is
 * reporting, the term is the last one known.
 */
export function leadershipOf(
  nodes: readonly Pick<FollowedNode, "id" | "nodeStatus" | "silentForMs">[],
): Pick<Frame, "term" | "leaderId"> {
  const reporting = nodes.flatMap(({ nodeStatus, silentForMs }) =>
    nodeStatus === undefined || silentForMs !== undefined ? [] : [nodeStatus],
  );
  const lastKnown =
    reporting.length > 0 ? reporting : nodes.flatMap(({ nodeStatus }) => nodeStatus ?? []);
  const term = Math.max(0, ...lastKnown.map((one) => one.term));
  // A learner holds no elections, so it still names a leader that has stepped down.
  const resigned = nodes.filter(
    ({ nodeStatus, silentForMs }) =>
      silentForMs === undefined && nodeStatus?.term === term && nodeStatus.role !== RaftRole.LEADER,
  );
  const withLeader = reporting.find(
    (one) =>
      one.term === term && one.leaderId !== "" && !resigned.some(({ id }) => id === one.leaderId),
  );
  return { term, leaderId: withLeader?.leaderId ?? null };
}

function workerOf(worker: Worker): FrameWorker {
  const { id, host, pid, state, paused, attachedBy, running, concurrency, completed, failed } =
    WORKER.value(worker);
  const { heldTypes } = worker;
  return {
    id,
    host,
    pid,
    state,
    paused,
    heldTypes,
    attachedBy,
    running,
    concurrency,
    completed,
    failed,
  };
}

type Work = Pick<FrameNode, "running" | "leaseLeftMs">;

/** @param worker what the leader reports of the node now. Without that, a silent node's work ends with its lease. */
function workOf({ nodeStatus, silentForMs, held }: FollowedNode, worker: Worker | undefined): Work {
  const { running = 0, leaseLeftMs = null } = nodeStatus ?? {};
  if (silentForMs === undefined) return { running, leaseLeftMs };
  const isRenewed = worker?.reachability === WorkerReachability.DIRECT;
  const leftMs = leaseLeftMs && Math.max(0, leaseLeftMs - (isRenewed ? 0 : silentForMs));
  return {
    running: held === "stopped" ? 0 : (worker?.running ?? (leftMs ? running : 0)),
    leaseLeftMs: leftMs,
  };
}

function nodeOf(
  { id, address, nodeStatus, silentForMs, held }: FollowedNode,
  worker: Worker | undefined,
  isLeader: boolean,
): Omit<FrameNode, keyof Work> {
  const role = ROLES[nodeStatus?.role ?? RaftRole.UNSPECIFIED];
  const state = worker === undefined ? undefined : STATES[worker.state];
  return {
    id,
    address,
    // For a silent node, only the other nodes' reports show whether it is the leader.
    role: silentForMs === undefined ? role : isLeader ? "leader" : "unknown",
    state: held ?? (silentForMs === undefined ? (state ?? "active") : "silent"),
    silentForMs: silentForMs ?? null,
    term: nodeStatus?.term ?? 0,
    votedFor: nodeStatus === undefined || nodeStatus.votedFor === "" ? null : nodeStatus.votedFor,
    heardLeaderMsAgo: nodeStatus?.heardLeaderMsAgo ?? null,
    log: { ...(nodeStatus?.log ?? NO_LOG) },
    logTerms: nodeStatus?.logTerms ?? [],
    concurrency: nodeStatus?.concurrency ?? worker?.concurrency ?? 0,
    completed: nodeStatus?.completed ?? 0,
    failed: nodeStatus?.failed ?? 0,
    clockAheadMs: worker?.clockAheadMs ?? null,
    stalls: nodeStatus?.stalls ?? 0,
    pid: nodeStatus?.pid ?? null,
    labels: nodeStatus?.labels ?? [],
  };
}

/** Both directions between all voters, the other links that nodes report, and all impaired links. */
function linksOf({ rules, lastKnown }: FrameParts, nodes: readonly FollowedNode[]): FrameLink[] {
  const links = new Map<string, FrameLink>();
  const put = (link: FrameLink): void => void links.set(`${link.from} ${link.to}`, link);
  const unknownLink = { rttMs: null, state: "unknown", impaired: null } as const;
  const shown = new Set(nodes.map(({ id }) => id));
  const voters = (lastKnown.cluster?.members ?? []).filter(
    ({ id, voter }) => voter && shown.has(id),
  );
  for (const { id: from } of voters) {
    for (const { id: to } of voters) if (from !== to) put({ from, to, ...unknownLink });
  }
  for (const { id: from, nodeStatus, silentForMs } of nodes) {
    if (silentForMs !== undefined) continue;
    for (const { to, connected, roundTripMs = null } of nodeStatus?.links ?? []) {
      const state = connected ? "up" : "down";
      if (shown.has(to))
        put({ from, to, rttMs: roundToHundredths(roundTripMs), state, impaired: null });
    }
  }
  const reporting = nodes.filter(({ silentForMs }) => silentForMs === undefined);
  const nodeRules = reporting.flatMap(({ nodeStatus }) => nodeStatus?.rules ?? []);
  for (const { rule, healsInMs } of [...nodeRules, ...rules]) {
    if (rule === undefined) continue;
    const { from, to, cut, delayMs, jitterMs, loss } = rule;
    const link = links.get(`${from} ${to}`) ?? { from, to, ...unknownLink };
    const healDelayMs = healsInMs === 0 ? null : healsInMs;
    const impaired = { cut, delayMs, jitterMs, loss, healsInMs: healDelayMs };
    put({ ...link, state: cut ? "down" : link.state, impaired });
  }
  return [...links.values()];
}

const roundToHundredths = (ms: number | null): number | null => ms && Math.round(ms * 100) / 100;
