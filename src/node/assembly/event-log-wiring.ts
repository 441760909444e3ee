// Wires up a node's reports about itself: its event log and its current status.
import { REDIS_PEER } from "../../rpc/links/link-rule.js";
import { wireRule } from "../../rpc/links/link-rule-codec.js";
import type { NodeContext } from "../context/node-context.js";
import { type NodeEventLog, memberChanges } from "../reads/self/node-event-log.js";
import { buildNodeStatus, SelfWatch, countChanges } from "../reads/self/self-watch.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { NodeParts } from "./node-parts.js";
import type { EventReporter } from "./event-reporter.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";

/** Subscribes the event log to membership and link changes, and connects the status to its sources. */
export function createSelfWatch(
  { description }: NodeParts,
  consensus: NodeContext,
  { agent, stalls, reporter }: StatusSources,
): SelfWatch {
  const { nodeEventLog, silentMs } = reporter;
  const totals = { submitted: 0, started: 0, completed: 0, failed: 0 };
  consensus.machine.onApplied(({ changes }) => countChanges(totals, changes));
  recordMemberChanges(nodeEventLog, consensus);
  recordLinkChanges(nodeEventLog, consensus);
  const sources = { description, agent, stalls, silentMs, totals };
  return new SelfWatch(nodeEventLog, () => buildNodeStatus(consensus, sources));
}

interface StatusSources {
  readonly agent: WorkerAgent;
  readonly stalls: StallWatch;
  readonly reporter: EventReporter;
}

/** Only the leader records membership changes. The other nodes learn of them from its log. */
function recordMemberChanges(nodeEventLog: NodeEventLog, { raft }: NodeContext): void {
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
  { id, localLinks, raft }: NodeContext,
): void {
  localLinks?.table.onRule((rule) => {
    const isRecordedHere = rule.from === id || (rule.from === REDIS_PEER && rule.to === id);
    if (!isRecordedHere) return;
    const value = { rule: wireRule(rule) };
    nodeEventLog.record(raft.softState.term, { $case: "linkChanged", value });
  });
}
