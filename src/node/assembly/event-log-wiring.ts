// The wiring of what a node tells of itself: its chronicle hears of members and links, and its standing is read where
// it is known.
import { REDIS_PEER } from "../../rpc/links/link-rule.js";
import { wireRule } from "../../rpc/links/link-rule-codec.js";
import { type NodeEventLog, memberChanges } from "../reads/self/node-event-log.js";
import { ownStanding, SelfWatch, TotalsOfTasks } from "../reads/self/self-watch.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { Consensus } from "./node-consensus.js";
import type { NodeParts } from "./node-parts.js";
import type { OwnAccount } from "./own-account.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";

/** Ties the chronicle to members and links, and the standing to where it is known. */
export function createSelfWatch(
  parts: NodeParts,
  consensus: Consensus,
  { agent, stalls, account }: WatchedParts,
): SelfWatch {
  const { id, description, storage } = parts;
  const { raft, machine, links, logTime } = consensus;
  const totals = new TotalsOfTasks();
  machine.onApplied(({ changes }) => totals.count(changes));
  noteMembers(account.nodeEventLog, consensus);
  noteLinks(account.nodeEventLog, parts, consensus);
  const { address, concurrency, pid, labels } = description;
  const standing = {
    self: { id, address, concurrency, pid, labels },
    ...{ raft, machine, links },
    firstIndex: () => storage.firstIndex(),
    silentMs: account.silentMs,
    leaseLeftMs: () => agent.leaseLeftMs,
    stalls: () => stalls.counts().stalls,
    roundTripMs: (peer: string) => logTime.exchange.roundTripMs(peer),
    rules: () =>
      (parts.links?.table.rules() ?? []).filter(({ from, to }) => from === id || to === id),
    totals: () => totals.now(),
  };
  return new SelfWatch(account.nodeEventLog, () => ownStanding(standing));
}

interface WatchedParts {
  readonly agent: WorkerAgent;
  readonly stalls: StallWatch;
  readonly account: OwnAccount;
}

/** The leader alone tells: the others learn of it by its log. */
function noteMembers(nodeEventLog: NodeEventLog, { raft }: Consensus): void {
  let known = raft.status().membership;
  raft.onMembership((membership) => {
    const changes = memberChanges(known, membership);
    known = membership;
    const { role, term } = raft.softState;
    if (role !== "leader") return;
    for (const value of changes) nodeEventLog.note(term, { $case: "memberChanged", value });
  });
}

/** Each rule is told once, by the node that it begins at; for Redis, which cannot, by the other end. */
function noteLinks(
  nodeEventLog: NodeEventLog,
  { id, links }: NodeParts,
  { raft }: Consensus,
): void {
  links?.table.onRule((rule) => {
    const isOurs = rule.from === id || (rule.from === REDIS_PEER && rule.to === id);
    if (!isOurs) return;
    const value = { rule: wireRule(rule) };
    nodeEventLog.note(raft.softState.term, { $case: "linkChanged", value });
  });
}
