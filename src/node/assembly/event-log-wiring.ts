// Wires up a node's reports about itself: its event log and its current status.
import { REDIS_PEER } from "../../rpc/links/link-rule.js";
import { wireRule } from "../../rpc/links/link-rule-codec.js";
import type { NodeContext } from "../context/node-context.js";
import { NodeEventLog, memberChanges, recordRaftEvent } from "../reads/self/node-event-log.js";
import { buildNodeStatus, SelfWatch, countChanges } from "../reads/self/self-watch.js";
import type { WorkerAgent } from "../../worker/agent/worker-agent.js";
import type { NodeParts } from "./node-parts.js";
import type { StallWatch } from "../../worker/agent/stall-watch.js";
import type { RaftEvent, RaftNode } from "../../raft/index.js";
import { voters } from "./node-addresses.js";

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
  return new SelfWatch(
    nodeEventLog,
    () => buildNodeStatus(consensus, sources),
    () => consensus.raft.lastIndex,
  );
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

// Records a node's Raft and lease events. It is created before the node's other components, so that it misses
// none.

export interface EventReporter {
  readonly nodeEventLog: NodeEventLog;
  readonly recordRaftEvents: (events: readonly RaftEvent[]) => void;
  readonly recordLeaseChange: (isHeld: boolean, running: number) => void;
  /** Time since this node last heard from a leader or was the leader. Undefined if neither has happened. */
  readonly silentMs: (ticks: number | undefined) => number | undefined;
}

/** @param raft must be available by the first event */
export function createEventReporter(
  { clocks, config }: NodeParts,
  raft: () => RaftNode,
): EventReporter {
  const nodeEventLog = new NodeEventLog(clocks);
  let steppedDownAtMs = Number.NEGATIVE_INFINITY;
  const silentMs = (ticks: number | undefined): number | undefined => {
    const sinceLeadershipMs = performance.now() - steppedDownAtMs;
    const sinceContactMs = (ticks ?? Number.POSITIVE_INFINITY) * config.raft.tickMs;
    const silenceMs = Math.min(sinceLeadershipMs, sinceContactMs);
    return Number.isFinite(silenceMs) ? Math.round(silenceMs) : undefined;
  };
  return {
    nodeEventLog,
    silentMs,
    recordRaftEvents: (events) => {
      const context = { silentMs, voters: () => voters(raft()).length };
      for (const event of events) {
        if (event.kind === "stepped-down") steppedDownAtMs = performance.now();
        recordRaftEvent(nodeEventLog, event, context);
      }
    },
    recordLeaseChange: (isHeld, running) => {
      const { term } = raft().softState;
      if (isHeld) nodeEventLog.record(term, { $case: "leaseGained", value: {} });
      else nodeEventLog.record(term, { $case: "leaseLost", value: { running } });
    },
  };
}
