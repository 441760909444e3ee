// The text of every overview event, with the concept page and the section of Ongaro's dissertation that explain
// it.
import type { LinkRule } from "../../gen/mesh/v1/chaos_service.js";
import {
  MemberChange,
  type NodeHappening,
  type Vote,
  VoteRefusal,
} from "../../gen/mesh/v1/node_watch.js";
import { DEPARTED_WORKER } from "../../contract/resources/cluster.js";
import { DEPARTURE_TEXTS, type EventDescription } from "../../contract/resources/overview.js";
import type { WorkerRecord } from "../../gen/mesh/v1/attention.js";
import type { Finding } from "./differences.js";

/** Describes an event that a node reported. Undefined for a kind from a newer version. */
export function describeNodeEvent(
  nodeId: string,
  { term, kind }: Pick<NodeHappening, "term" | "kind">,
): EventDescription | undefined {
  const facts: EventDescription["facts"] = { ...kind?.value };
  switch (kind?.$case) {
    case "preVote": {
      const { silentMs, leaderGone } = kind.value;
      const silence =
        silentMs === undefined ? "has no leader" : `has not heard from a leader for ${silentMs} ms`;
      const reason = leaderGone ? "detects that the leader exited" : silence;
      const text = `${nodeId} ${reason} and starts a pre-vote`;
      return { kind: "pre-vote", text, concept: "pre-vote", section: "§9.6", facts };
    }
    case "campaign": {
      const { takeover, supporters } = kind.value;
      const others = supporters.filter((id) => id !== nodeId);
      const support = others.length === 0 ? "" : `, after pre-votes from ${formatList(others)}`;
      const reason = takeover ? ", as part of a leadership transfer" : support;
      const text = `${nodeId} starts an election for term ${term}${reason}`;
      const section = takeover ? "§3.10" : "§3.4";
      return { kind: "campaign", text, concept: "consensus", section, facts };
    }
    case "vote":
      return describeVote(nodeId, term, kind.value);
    case "elected": {
      const { votes, voters } = kind.value;
      const text = `${nodeId} won term ${term} with ${votes.length} of ${voters} votes and is the leader`;
      return { kind: "leader", text, concept: "consensus", section: "§3.4", facts };
    }
    case "steppedDown": {
      const { newerTerm } = kind.value;
      const hasLostQuorum = newerTerm === 0;
      const reason = hasLostQuorum ? "it cannot reach a majority" : `term ${newerTerm} has begun`;
      const text = `${nodeId} steps down: ${reason}`;
      const section = hasLostQuorum ? "§6.2" : "§3.3";
      return { kind: "step-down", text, concept: "consensus", section, facts };
    }
    case "transfer": {
      const text = `${nodeId} transfers leadership to ${kind.value.to}`;
      return { kind: "transfer", text, concept: "leadership-transfer", section: "§3.10", facts };
    }
    case "leaseGained": {
      const text = `${nodeId} holds a lease and may run tasks`;
      return { kind: "lease-gained", text, concept: "lease", section: null, facts };
    }
    case "leaseLost": {
      const { running } = kind.value;
      const consequence =
        running === 0 ? "and cannot start tasks" : `and aborts its ${pluralize(running, "task")}`;
      const text = `${nodeId} lost its lease ${consequence}`;
      return { kind: "lease-lost", text, concept: "lease", section: null, facts };
    }
    case "memberChanged":
      return describeMemberChange(kind.value.id, kind.value.change);
    case "snapshotHeld": {
      const { index, received } = kind.value;
      const text = received
        ? `${nodeId} was too far behind and received a snapshot of entry ${index}`
        : `${nodeId} took a snapshot at entry ${index} and can discard older entries`;
      return { kind: "snapshot", text, concept: "snapshots", section: "§5.1", facts };
    }
    case "linkChanged":
      return kind.value.rule && describeLinkChange(kind.value.rule);
    case undefined:
      return undefined;
  }
}

/** Describes a link rule that was set or removed. */
export function describeLinkChange(rule: LinkRule, isBidirectional = false): EventDescription {
  const { from, to, cut, delayMs, jitterMs, loss, duplicate, bandwidthBytesPerSecond } = rule;
  const parts = [
    ...(delayMs + jitterMs > 0
      ? [`is delayed by ${delayMs}${jitterMs > 0 ? `–${delayMs + jitterMs}` : ""} ms`]
      : []),
    ...(loss > 0 ? [`drops ${formatPercent(loss)} of messages`] : []),
    ...(duplicate > 0 ? [`duplicates ${formatPercent(duplicate)} of messages`] : []),
    ...(bandwidthBytesPerSecond > 0 ? [`is limited to ${bandwidthBytesPerSecond} bytes/s`] : []),
  ];
  const state = cut
    ? "is cut (injected fault)"
    : parts.length === 0
      ? "is restored"
      : `${formatList(parts)} (injected fault)`;
  const link = isBidirectional ? `between ${from} and ${to}` : `from ${from} to ${to}`;
  const facts = { from, to, both: isBidirectional, cut, delayMs, jitterMs, loss };
  return {
    kind: "link",
    text: `The link ${link} ${state}`,
    concept: "partition",
    section: null,
    facts,
  };
}

export function describeDeparture(record: WorkerRecord): EventDescription {
  const { id, host, pid, departure } = DEPARTED_WORKER.value(record);
  const text = `Worker ${id} (pid ${pid} on ${host}) ${DEPARTURE_TEXTS[departure]}`;
  const facts = { kind: "departed", id, departure };
  return { kind: "process", text, concept: "health-checks", section: null, facts };
}

/** Describes a change that the gateway found by comparing two frames. */
export function describeFinding(finding: Finding): EventDescription {
  const { kind } = finding;
  const event = { text: findingText(finding), section: null, facts: finding };
  if (kind === "leaving")
    return { kind: "drain", ...event, concept: "membership", section: "§4.2" };
  if (kind === "redis") return { kind, ...event, concept: "redis" };
  if (kind === "health") return { kind, ...event, concept: "health-checks" };
  const isCrash = kind === "started" || kind === "killed";
  return { kind: "process", ...event, concept: isCrash ? "fault-tolerance" : "health-checks" };
}

function findingText(finding: Finding): string {
  switch (finding.kind) {
    case "silent":
      return `${finding.id} is not responding; unless it crashed, it keeps its tasks while its lease lasts`;
    case "heard":
      return `${finding.id} is responding again after ${formatSeconds(finding.afterMs)}`;
    case "started":
      return `${finding.id} restarted (pid ${finding.pid})`;
    case "frozen":
      return `${finding.id} was frozen; it keeps its tasks while its lease lasts`;
    case "thawed":
      return `${finding.id} resumed`;
    case "killed":
      return `${finding.id} was killed; its tasks are reassigned once the leader detects the crash`;
    case "leaving":
      return finding.isDone
        ? `${finding.id} is drained and no longer votes`
        : `${finding.id} is draining and takes no new tasks`;
    case "redis":
      return finding.connected
        ? "Redis is reachable again"
        : "Redis is unreachable; tasks continue to run from the log";
    case "health":
      return `The mesh is ${finding.status}${finding.reason === undefined ? "" : `: ${finding.reason}`}`;
  }
}

function describeVote(nodeId: string, term: number, vote: Vote): EventDescription {
  const { candidate, onTrial, refusal: rejection } = vote;
  const isGranted = rejection === VoteRefusal.UNSPECIFIED;
  const facts = { candidate, onTrial, isGiven: isGranted };
  const decision = onTrial
    ? `would ${isGranted ? "" : "not "}vote for ${candidate}`
    : `${isGranted ? "votes" : "does not vote"} for ${candidate} in term ${term}`;
  const { reasonSuffix: reason, section } = REJECTIONS[rejection] ?? {
    reasonSuffix: "",
    section: "§3.4",
  };
  const text = `${nodeId} ${decision}${reason}`;
  const concept = onTrial ? "pre-vote" : "consensus";
  return { kind: "vote", text, concept, section: isGranted && onTrial ? "§9.6" : section, facts };
}

const REJECTIONS: Readonly<
  Partial<Record<VoteRefusal, { reasonSuffix: string; section: string }>>
> = {
  [VoteRefusal.HEARS_LEADER]: { reasonSuffix: ": it has an active leader", section: "§4.2.3" },
  [VoteRefusal.LOG_BEHIND]: { reasonSuffix: ", whose log is behind", section: "§3.6.1" },
  [VoteRefusal.VOTED]: { reasonSuffix: ": it has already voted", section: "§3.4" },
  [VoteRefusal.KNOWN_TERM]: { reasonSuffix: ": it is in that term already", section: "§9.6" },
};

const MEMBER_CHANGES: Partial<Record<MemberChange, [EventDescription["kind"], string]>> = {
  [MemberChange.ADDED_LEARNER]: ["member-added", "joins as a non-voting learner"],
  [MemberChange.ADDED_VOTER]: ["member-added", "joins as a voter"],
  [MemberChange.PROMOTED]: ["promoted", "has caught up and is promoted to voter"],
  [MemberChange.DEMOTED]: ["member-removed", "is demoted to learner"],
  [MemberChange.REMOVED]: ["member-removed", "was removed from the mesh"],
};

function describeMemberChange(id: string, change: MemberChange): EventDescription | undefined {
  const [kind, text] = MEMBER_CHANGES[change] ?? [];
  if (kind === undefined) return undefined;
  return { kind, text: `${id} ${text}`, concept: "membership", section: "§4.3", facts: { id } };
}

function formatList(items: readonly string[]): string {
  return items.length < 2
    ? items.join("")
    : `${items.slice(0, -1).join(", ")} and ${items.at(-1) ?? ""}`;
}

const pluralize = (number: number, noun: string): string =>
  number === 1 ? `one ${noun}` : `${number} ${noun}s`;
const formatPercent = (share: number): string => `${Number((share * 100).toPrecision(3))}%`;
const formatSeconds = (ms: number): string => `${(ms / 1_000).toFixed(1)} s`;
