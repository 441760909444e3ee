// Wires up a node's reports about itself: its event log and its current status.
import { REDIS_PEER } from "../../rpc/links/link-rule.js";
import { wireRule } from "../../rpc/links/link-rule-codec.js";
import { type NodeEventLog, memberChanges } from "../reads/self/node-event-log.js";
import { buildNodeStatus, SelfWatch, TaskTotalsCounter } from "../reads/self/self-watch.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { Consensus } from "./node-consensus.js";
import type { NodeParts } from "./node-parts.js";
import type { EventReporter } from "./event-reporter.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";

/** Subscribes the event log to membership and link changes, and connects the status to its sources. */
export function createSelfWatch(
  parts: NodeParts,
  consensus: Consensus,
  { agent, stalls, reporter }: StatusSources,
): SelfWatch {
  const { id, description, storage } = parts;
  const { raft, machine, links, logTime } = consensus;
  const totals = new TaskTotalsCounter();
  machine.onApplied(({ changes }) => totals.count(changes));
  recordMemberChanges(reporter.nodeEventLog, consensus);
  recordLinkChanges(reporter.nodeEventLog, parts, consensus);
  const { address, concurrency, pid, labels } = description;
  const statusSources = {
    self: { id, address, concurrency, pid, labels },
    ...{ raft, machine, links },
    firstIndex: () => storage.firstIndex(),
    silentMs: reporter.silentMs,
    leaseLeftMs: () => agent.leaseRemainingMs,
    stalls: () => stalls.counts().stalls,
    roundTripMs: (peer: string) => logTime.exchange.roundTripMs(peer),
    rules: () =>
      (parts.links?.table.rules() ?? []).filter(({ from, to }) => from === id || to === id),
    totals: () => totals.current(),
  };
  return new SelfWatch(reporter.nodeEventLog, () => buildNodeStatus(statusSources));
}

interface StatusSources {
  readonly agent: WorkerAgent;
  readonly stalls: StallWatch;
  readonly reporter: EventReporter;
}

/** Only the leader records membership changes. The other nodes learn of them from its log. */
function recordMemberChanges(nodeEventLog: NodeEventLog, { raft }: Consensus): void {
  let previous = raft.status().membership;
  raft.onMembership((membership) => {
    const changes = memberChanges(previous, membership);
    previous = membership;
    const { role, term } = raft.softState;
    if (role !== "leader") return;
    for (const value of changes) nodeEventLog.record(term, { $case: "memberChanged", value });
  });
}

/** Each rule is recorded once, by its source node. If the source is Redis, the destination records it. */
function recordLinkChanges(
  nodeEventLog: NodeEventLog,
  { id, links }: NodeParts,
  { raft }: Consensus,
): void {
  links?.table.onRule((rule) => {
    const isRecordedHere = rule.from === id || (rule.from === REDIS_PEER && rule.to === id);
    if (!isRecordedHere) return;
    const value = { rule: wireRule(rule) };
    nodeEventLog.record(raft.softState.term, { $case: "linkChanged", value });
  });
}
