// What this node did of late that its log does not show: elections, its lease, its links. Bounded; what is
// told again and again, as by a node that is cut off, is kept now and then.
import { type NodeHappening, VoteRefusal, MemberChange } from "../../../gen/mesh/v1/node_watch.js";
import type { Clocks } from "../../../queue/log-time/clocks.js";
import type { RaftEvent, Membership } from "../../../raft/index.js";

export type EventKind = NonNullable<NodeHappening["kind"]>;

/** More than the last ten minutes of a node that is cut off all the time. */
const MAX_KEPT = 500;
/** How often the same is told. */
const SAME_EVERY_MS = 5_000;
/** Happenings of which it is remembered when they were told last. */
const MAX_TOLD = 64;
/** The clock shows whole milliseconds: past this difference it was set. */
const CLOCK_SET_MS = 2;

export class NodeEventLog {
  /** Tells this process from those before and after it. */
  readonly process: number;
  readonly #clocks: Clocks;
  readonly #told = new Map<string, number>();
  #kept: NodeHappening[] = [];
  #sequence = 0;
  /** How far the wall clock is ahead of the monotonic one, which tells parts of a millisecond. */
  #wallAheadMs = performance.timeOrigin;

  constructor(clocks: Clocks) {
    this.#clocks = clocks;
    this.process = Math.max(1, Math.round(clocks.wallMs()));
  }

  /**
   * Notes that something happened now.
   * @param repeats the same text for what may come again and again; empty for what is told each time
   */
  note(term: number, kind: EventKind, repeats = ""): void {
    const atMs = this.nowMs();
    if (repeats !== "" && this.#isToldAlready(repeats)) return;
    this.#sequence += 1;
    this.#kept.push({ sequence: this.#sequence, atMs, term, kind });
    if (this.#kept.length > 2 * MAX_KEPT) this.#kept = this.#kept.slice(-MAX_KEPT);
  }

  /** What came after a sequence number, oldest first. */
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

  /** Wall clock with parts of a millisecond: happenings of several nodes are to be put in order. */
  nowMs(): number {
    const aheadMs = this.#clocks.wallMs() - this.#clocks.monotonicMs();
    if (Math.abs(aheadMs - this.#wallAheadMs) > CLOCK_SET_MS) this.#wallAheadMs = aheadMs;
    return this.#clocks.monotonicMs() + this.#wallAheadMs;
  }
}

// What Raft did, as the chronicle keeps it.

const REJECTIONS = {
  "hears-leader": VoteRefusal.HEARS_LEADER,
  "log-behind": VoteRefusal.LOG_BEHIND,
  voted: VoteRefusal.VOTED,
  "known-term": VoteRefusal.KNOWN_TERM,
} as const;

/** What is known of this node beside the happening itself. */
export interface RaftSurroundings {
  /** Milliseconds since a leader was heard from; undefined where none was. */
  readonly silentMs: (ticks: number | undefined) => number | undefined;
  readonly voters: () => number;
}

/** Notes one happening of this node's Raft. */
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

// What differs between two configurations, member by member.

export interface ChangedMember {
  readonly id: string;
  readonly change: MemberChange;
}

type Standing = "voter" | "learner";

/** While a configuration is joint, those who vote in either of its halves count as voters. */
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
