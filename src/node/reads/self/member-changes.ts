// What differs between two configurations, member by member.
import { MemberChange } from "../../../gen/mesh/v1/node_watch.js";
import type { Membership } from "../../../raft/index.js";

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
