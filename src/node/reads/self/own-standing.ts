// How this node stands now, by its own account: Raft, log, lease, work and links.
import { wireActiveRule } from "../../../rpc/links/link-rule-codec.js";
import {
  type NodeLink,
  type NodeStanding,
  RaftRole,
  type TaskTotals,
} from "../../../gen/mesh/v1/node_watch.js";
import type { QueueMachine } from "../../../queue/state/queue-machine.js";
import type { RaftNode, RaftStatus, Role } from "../../../raft/index.js";
import type { PeerLinks } from "../../transport/peer-links.js";

type ActiveRule = Parameters<typeof wireActiveRule>[0];

export interface OwnStandingParts {
  /** What does not change while the process runs. */
  readonly self: Pick<NodeStanding, "id" | "address" | "concurrency" | "pid"> & {
    readonly labels: readonly string[];
  };
  readonly raft: Pick<RaftNode, "status" | "snapshotIndex">;
  /** Oldest entry of the log. */
  readonly firstIndex: () => number;
  readonly silentMs: (ticks: number | undefined) => number | undefined;
  readonly leaseLeftMs: () => number | undefined;
  readonly machine: Pick<QueueMachine, "table" | "statistics">;
  readonly stalls: () => number;
  readonly links: Pick<PeerLinks, "status">;
  readonly roundTripMs: (peer: string) => number | undefined;
  /** Of the links of this node. */
  readonly rules: () => readonly ActiveRule[];
  readonly totals: () => TaskTotals;
}

const ROLES: Readonly<Record<Role, RaftRole>> = {
  follower: RaftRole.FOLLOWER,
  "pre-candidate": RaftRole.PRE_CANDIDATE,
  candidate: RaftRole.CANDIDATE,
  leader: RaftRole.LEADER,
};

export function ownStanding(parts: OwnStandingParts): NodeStanding {
  const { self, raft, machine } = parts;
  const status = raft.status();
  const leaseLeftMs = parts.leaseLeftMs();
  const silentMs = parts.silentMs(status.silentTicks);
  return {
    ...self,
    labels: [...self.labels],
    role: roleOf(status),
    term: status.term,
    votedFor: status.vote ?? "",
    leaderId: status.leader ?? "",
    heardLeaderMsAgo: silentMs,
    leaseLeftMs: leaseLeftMs === undefined ? undefined : Math.ceil(leaseLeftMs),
    log: {
      first: parts.firstIndex(),
      last: status.lastIndex,
      durable: status.persistedIndex,
      commit: status.commit,
      applied: status.applied,
      snapshot: raft.snapshotIndex,
    },
    running: machine.table.countOfNode(self.id),
    ...machine.statistics.of(self.id),
    stalls: parts.stalls(),
    links: linksOf(parts),
    rules: parts.rules().map(wireActiveRule),
    totals: parts.totals(),
  };
}

/** The standing without what changes by itself as time goes by: differs only where there is news. */
export function withoutTimes(standing: NodeStanding): NodeStanding {
  return {
    ...standing,
    heardLeaderMsAgo: undefined,
    leaseLeftMs: standing.leaseLeftMs === undefined ? undefined : 1,
    links: standing.links.map((link) => ({ ...link, roundTripMs: undefined })),
    rules: standing.rules.map((rule) => ({ ...rule, healsInMs: 0 })),
  };
}

function roleOf({ id, role, membership }: RaftStatus): RaftRole {
  const isLearner = membership.learners.some((member) => member.id === id);
  return isLearner && role === "follower" ? RaftRole.LEARNER : ROLES[role];
}

function linksOf({ links, roundTripMs }: OwnStandingParts): NodeLink[] {
  return links.status().map(({ to, connected }) => ({
    to,
    connected,
    roundTripMs: connected ? roundTripMs(to) : undefined,
  }));
}
