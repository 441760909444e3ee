// Records a node's Raft and lease events. It is created before the node's other components, so that it misses
// none.
import type { RaftEvent, RaftNode } from "../../raft/index.js";
import { NodeEventLog, recordRaftEvent } from "../reads/self/node-event-log.js";
import type { NodeParts } from "./node-parts.js";
import { voters } from "./raft-members.js";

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
