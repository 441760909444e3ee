// Records this node's recent events that the Raft log does not show: elections, its lease and its links. It is
// bounded, and repeated events, such as those of a partitioned node, are rate-limited.
import { type NodeHappening, VoteRefusal, MemberChange } from "../../../gen/mesh/v1/node_watch.js";
import type { Clocks } from "../../../queue/log-time/clocks.js";
import type { RaftEvent, Membership } from "../../../raft/index.js";

export type EventKind = NonNullable<NodeHappening["kind"]>;

/** Covers more than ten minutes of a continuously partitioned node. */
const MAX_KEPT = 500;
/** Minimum interval between identical events. */
const SAME_EVERY_MS = 5_000;
/** Number of distinct events tracked for rate limiting. */
const MAX_TOLD = 64;
/** The wall clock has millisecond resolution, so a larger difference means that it was adjusted. */
const CLOCK_SET_MS = 2;

export class NodeEventLog {
  /** Distinguishes this process from earlier and later ones. */
  readonly process: number;
  readonly #clocks: Clocks;
  readonly #told = new Map<string, number>();
  #kept: NodeHappening[] = [];
  #sequence = 0;
  /** The wall clock's offset from the monotonic clock, which has sub-millisecond resolution. */
  #wallAheadMs = performance.timeOrigin;

  constructor(clocks: Clocks) {
    this.#clocks = clocks;
    this.process = Math.max(1, Math.round(clocks.wallMs()));
  }

  /**
   * Records an event at the current time.
   * @param repeats a key for rate limiting identical events, or empty to always record
   */
  note(term: number, kind: EventKind, repeats = ""): void {
    const atMs = this.nowMs();
    if (repeats !== "" && this.#isToldAlready(repeats)) return;
    this.#sequence += 1;
    this.#kept.push({ sequence: this.#sequence, atMs, term, kind });
    if (this.#kept.length > 2 * MAX_KEPT) this.#kept = this.#kept.slice(-MAX_KEPT);
  }

  /** The events after a sequence number, oldest first. */
  after(sequence: number): readonly NodeHappening[] {
    const missing = Math.min(this.#sequence - sequence, MAX_KEPT);
    return missing <= 0 ? [] : this.#kept.slice(-missing);
  }

  #isToldAlready(text: string): boolean {
    const nowMs = this.#clocks.monotonicMs();
    const toldAtMs = this.#told.get(text) ?? Number.NEGATIVE_INFINITY;
    if (nowMs - toldAtMs < SAME_EVERY_MS) return true;
    this.#told.delete(text);
    this.#told.set(text, nowMs);
    for (const oldest of this.#told.keys()) {
      if (this.#told.size <= MAX_TOLD) break;
      this.#told.delete(oldest);
    }
    return false;
  }

  /** Wall clock time with sub-millisecond resolution, for ordering the events of several nodes. */
  nowMs(): number {
    const aheadMs = this.#clocks.wallMs() - this.#clocks.monotonicMs();
    if (Math.abs(aheadMs - this.#wallAheadMs) > CLOCK_SET_MS) this.#wallAheadMs = aheadMs;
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
export interface RaftSurroundings {
  /** Time since a leader was last heard from, if ever. */
  readonly silentMs: (ticks: number | undefined) => number | undefined;
  readonly voters: () => number;
}

export function noteRaft(
  nodeEventLog: NodeEventLog,
  happening: RaftEvent,
  around: RaftSurroundings,
): void {
  const { term } = happening;
  switch (happening.kind) {
    case "pre-vote": {
      const { leaderGone, silentTicks } = happening;
      const value = { silentMs: around.silentMs(silentTicks), leaderGone };
      nodeEventLog.note(term, { $case: "preVote", value }, `pre-vote ${term}`);
      return;
    }
    case "campaign": {
      const { isTakeover: takeover, supporters } = happening;
      nodeEventLog.note(term, {
        $case: "campaign",
        value: { takeover, supporters: [...supporters] },
      });
      return;
    }
    case "vote": {
      const { candidate, onTrial, refusal } = happening;
      const told = refusal === undefined ? VoteRefusal.UNSPECIFIED : REJECTIONS[refusal];
      const value = { candidate, onTrial, refusal: told };
      const repeats = `vote ${term} ${candidate} ${String(onTrial)} ${refusal ?? ""}`;
      nodeEventLog.note(term, { $case: "vote", value }, repeats);
      return;
    }
    case "elected": {
      const value = { votes: [...happening.votes], voters: around.voters() };
      nodeEventLog.note(term, { $case: "elected", value });
      return;
    }
    case "stepped-down": {
      const value = { newerTerm: happening.newerTerm ?? 0 };
      nodeEventLog.note(term, { $case: "steppedDown", value });
      return;
    }
    case "transfer":
      nodeEventLog.note(term, { $case: "transfer", value: { to: happening.to } });
      return;
    case "snapshot": {
      const { index, received } = happening;
      nodeEventLog.note(term, { $case: "snapshotHeld", value: { index, received } });
    }
  }
}

// Computes the differences between two configurations, by member.

export interface ChangedMember {
  readonly id: string;
  readonly change: MemberChange;
}

type Standing = "voter" | "learner";

/** In a joint configuration, the voters of both sides count as voters. */
export function memberChanges(before: Membership, now: Membership): readonly ChangedMember[] {
  const [old, current] = [standings(before), standings(now)];
  const ids = new Set([...old.keys(), ...current.keys()]);
  return [...ids].flatMap((id) => {
    const change = changeOf(old.get(id), current.get(id));
    return change === undefined ? [] : [{ id, change }];
  });
}

function standings({ voters, outgoing, learners }: Membership): ReadonlyMap<string, Standing> {
  const all = new Map<string, Standing>();
  for (const { id } of learners) all.set(id, "learner");
  for (const { id } of [...outgoing, ...voters]) all.set(id, "voter");
  return all;
}

function changeOf(
  before: Standing | undefined,
  now: Standing | undefined,
): MemberChange | undefined {
  if (before === now) return undefined;
  if (now === undefined) return MemberChange.REMOVED;
  if (before === undefined) {
    return now === "voter" ? MemberChange.ADDED_VOTER : MemberChange.ADDED_LEARNER;
  }
  return now === "voter" ? MemberChange.PROMOTED : MemberChange.DEMOTED;
}
