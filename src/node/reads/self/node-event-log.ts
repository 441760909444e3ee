// Records this node's recent events that the Raft log does not show: elections, its lease and its links. It is
// bounded, and repeated events, such as those of a partitioned node, are rate-limited.
import { type NodeHappening, VoteRefusal, MemberChange } from "../../../gen/mesh/v1/node_watch.js";
import type { Clocks } from "../../../queue/log-time/clocks.js";
import type { RaftEvent, Membership } from "../../../raft/index.js";

export type EventKind = NonNullable<NodeHappening["kind"]>;

/** Covers more than ten minutes of a continuously partitioned node. */
const MAX_EVENTS = 500;
/** Minimum interval between identical events. */
const REPEAT_INTERVAL_MS = 5_000;
/** Number of distinct events tracked for rate limiting. */
const MAX_REPEAT_KEYS = 64;
/** The wall clock has millisecond resolution, so a larger difference means that it was adjusted. */
const CLOCK_ADJUSTMENT_THRESHOLD_MS = 2;

export class NodeEventLog {
  /** Distinguishes this process from earlier and later ones. */
  readonly process: number;
  readonly #clocks: Clocks;
  readonly #lastRecordedMs = new Map<string, number>();
  #events: NodeHappening[] = [];
  #sequence = 0;
  /** The wall clock's offset from the monotonic clock, which has sub-millisecond resolution. */
  #wallAheadMs = performance.timeOrigin;

  constructor(clocks: Clocks) {
    this.#clocks = clocks;
    this.process = Math.max(1, Math.round(clocks.wallMs()));
  }

  /**
   * Records an event at the current time.
   * @param repeatKey a key for rate limiting identical events, or empty to always record
   */
  record(term: number, kind: EventKind, repeatKey = ""): void {
    const atMs = this.nowMs();
    if (repeatKey !== "" && this.#isRateLimited(repeatKey)) return;
    this.#sequence += 1;
    this.#events.push({ sequence: this.#sequence, atMs, term, kind });
    if (this.#events.length > 2 * MAX_EVENTS) this.#events = this.#events.slice(-MAX_EVENTS);
  }

  /** The events after a sequence number, oldest first. */
  after(sequence: number): readonly NodeHappening[] {
    const newEventCount = Math.min(this.#sequence - sequence, MAX_EVENTS);
    return newEventCount <= 0 ? [] : this.#events.slice(-newEventCount);
  }

  #isRateLimited(key: string): boolean {
    const nowMs = this.#clocks.monotonicMs();
    const recordedAtMs = this.#lastRecordedMs.get(key) ?? Number.NEGATIVE_INFINITY;
    if (nowMs - recordedAtMs < REPEAT_INTERVAL_MS) return true;
    this.#lastRecordedMs.delete(key);
    this.#lastRecordedMs.set(key, nowMs);
    for (const oldest of this.#lastRecordedMs.keys()) {
      if (this.#lastRecordedMs.size <= MAX_REPEAT_KEYS) break;
      this.#lastRecordedMs.delete(oldest);
    }
    return false;
  }

  /** Wall clock time with sub-millisecond resolution, for ordering the events of several nodes. */
  nowMs(): number {
    const aheadMs = this.#clocks.wallMs() - this.#clocks.monotonicMs();
    if (Math.abs(aheadMs - this.#wallAheadMs) > CLOCK_ADJUSTMENT_THRESHOLD_MS)
      this.#wallAheadMs = aheadMs;
    return this.#clocks.monotonicMs() + this.#wallAheadMs;
  }
}

// Converts Raft events into entries of the node's event log.

const REJECTIONS = {
  "hears-leader": VoteRefusal.HEARS_LEADER,
  "log-behind": VoteRefusal.LOG_BEHIND,
  voted: VoteRefusal.VOTED,
  "known-term": VoteRefusal.KNOWN_TERM,
} as const;

/** Node state that an event does not carry. */
export interface RaftEventContext {
  /** Time since the last contact with a leader, if there was any. */
  readonly silentMs: (ticks: number | undefined) => number | undefined;
  readonly voters: () => number;
}

export function recordRaftEvent(
  nodeEventLog: NodeEventLog,
  event: RaftEvent,
  context: RaftEventContext,
): void {
  const { term } = event;
  switch (event.kind) {
    case "pre-vote": {
      const { leaderGone, ticksSinceLeaderContact } = event;
      const value = { silentMs: context.silentMs(ticksSinceLeaderContact), leaderGone };
      nodeEventLog.record(term, { $case: "preVote", value }, `pre-vote ${term}`);
      return;
    }
    case "campaign": {
      const { isTransfer: takeover, supporters } = event;
      nodeEventLog.record(term, {
        $case: "campaign",
        value: { takeover, supporters: [...supporters] },
      });
      return;
    }
    case "vote": {
      const { candidate, onTrial: isPreVote, refusal } = event;
      const rejection = refusal === undefined ? VoteRefusal.UNSPECIFIED : REJECTIONS[refusal];
      const value = { candidate, onTrial: isPreVote, refusal: rejection };
      const repeatKey = `vote ${term} ${candidate} ${String(isPreVote)} ${refusal ?? ""}`;
      nodeEventLog.record(term, { $case: "vote", value }, repeatKey);
      return;
    }
    case "elected": {
      const value = { votes: [...event.votes], voters: context.voters() };
      nodeEventLog.record(term, { $case: "elected", value });
      return;
    }
    case "stepped-down": {
      const value = { newerTerm: event.newerTerm ?? 0 };
      nodeEventLog.record(term, { $case: "steppedDown", value });
      return;
    }
    case "transfer":
      nodeEventLog.record(term, { $case: "transfer", value: { to: event.to } });
      return;
    case "snapshot": {
      const { index, received } = event;
      nodeEventLog.record(term, { $case: "snapshotHeld", value: { index, received } });
    }
  }
}

// Computes the differences between two configurations, by member.

export interface ChangedMember {
  readonly id: string;
  readonly change: MemberChange;
}

type MemberRole = "voter" | "learner";

/** In a joint configuration, the voters of both sides count as voters. */
export function memberChanges(before: Membership, after: Membership): readonly ChangedMember[] {
  const [old, current] = [rolesOf(before), rolesOf(after)];
  const ids = new Set([...old.keys(), ...current.keys()]);
  return [...ids].flatMap((id) => {
    const change = changeOf(old.get(id), current.get(id));
    return change === undefined ? [] : [{ id, change }];
  });
}

function rolesOf({ voters, outgoing, learners }: Membership): ReadonlyMap<string, MemberRole> {
  const roles = new Map<string, MemberRole>();
  for (const { id } of learners) roles.set(id, "learner");
  for (const { id } of [...outgoing, ...voters]) roles.set(id, "voter");
  return roles;
}

function changeOf(
  before: MemberRole | undefined,
  after: MemberRole | undefined,
): MemberChange | undefined {
  if (before === after) return undefined;
  if (after === undefined) return MemberChange.REMOVED;
  if (before === undefined) {
    return after === "voter" ? MemberChange.ADDED_VOTER : MemberChange.ADDED_LEARNER;
  }
  return after === "voter" ? MemberChange.PROMOTED : MemberChange.DEMOTED;
}
