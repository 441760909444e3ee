// What Raft did, as the chronicle keeps it.
import { VoteRefusal } from "../../../gen/mesh/v1/node_watch.js";
import type { Happening } from "../../../raft/index.js";
import type { Chronicle } from "./chronicle.js";

const REFUSALS = {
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
  chronicle: Chronicle,
  happening: Happening,
  around: RaftSurroundings,
): void {
  const { term } = happening;
  switch (happening.kind) {
    case "pre-vote": {
      const { leaderGone, silentTicks } = happening;
      const value = { silentMs: around.silentMs(silentTicks), leaderGone };
      chronicle.note(term, { $case: "preVote", value }, `pre-vote ${term}`);
      return;
    }
    case "campaign": {
      const { isTakeover: takeover, supporters } = happening;
      chronicle.note(term, { $case: "campaign", value: { takeover, supporters: [...supporters] } });
      return;
    }
    case "vote": {
      const { candidate, onTrial, refusal } = happening;
      const told = refusal === undefined ? VoteRefusal.UNSPECIFIED : REFUSALS[refusal];
      const value = { candidate, onTrial, refusal: told };
      const repeats = `vote ${term} ${candidate} ${String(onTrial)} ${refusal ?? ""}`;
      chronicle.note(term, { $case: "vote", value }, repeats);
      return;
    }
    case "elected": {
      const value = { votes: [...happening.votes], voters: around.voters() };
      chronicle.note(term, { $case: "elected", value });
      return;
    }
    case "stepped-down": {
      const value = { newerTerm: happening.newerTerm ?? 0 };
      chronicle.note(term, { $case: "steppedDown", value });
      return;
    }
    case "transfer":
      chronicle.note(term, { $case: "transfer", value: { to: happening.to } });
      return;
    case "snapshot": {
      const { index, received } = happening;
      chronicle.note(term, { $case: "snapshotHeld", value: { index, received } });
    }
  }
}
