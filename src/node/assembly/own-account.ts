// Records a node's Raft and lease events. It is created before the node's other components, so that it misses
// none.
import type { RaftEvent, RaftNode } from "../../raft/index.js";
import { NodeEventLog, noteRaft } from "../reads/self/node-event-log.js";
import type { NodeParts } from "./node-parts.js";
import { voters } from "./raft-members.js";

export interface OwnAccount {
  readonly nodeEventLog: NodeEventLog;
  readonly raftDid: (happenings: readonly RaftEvent[]) => void;
  readonly leaseChanged: (isHeld: boolean, running: number) => void;
  /** Time since this node last heard from a leader or was the leader. Undefined if neither has happened. */
  readonly silentMs: (ticks: number | undefined) => number | undefined;
}

/** @param raft must be available by the first event */
export function openAccount({ clocks, config }: NodeParts, raft: () => RaftNode): OwnAccount {
  const nodeEventLog = new NodeEventLog(clocks);
  let ledUntilMs = Number.NEGATIVE_INFINITY;
  const silentMs = (ticks: number | undefined): number | undefined => {
    const sinceLedMs = performance.now() - ledUntilMs;
    const heardMs = (ticks ?? Number.POSITIVE_INFINITY) * config.raft.tickMs;
    const shorter = Math.min(sinceLedMs, heardMs);
    return Number.isFinite(shorter) ? Math.round(shorter) : undefined;
  };
  return {
    nodeEventLog,
    silentMs,
    raftDid: (happenings) => {
      const around = { silentMs, voters: () => voters(raft()).length };
      for (const happening of happenings) {
        if (happening.kind === "stepped-down") ledUntilMs = performance.now();
        noteRaft(nodeEventLog, happening, around);
      }
    },
    leaseChanged: (isHeld, running) => {
      const { term } = raft().softState;
      if (isHeld) nodeEventLog.note(term, { $case: "leaseGained", value: {} });
      else nodeEventLog.note(term, { $case: "leaseLost", value: { running } });
    },
  };
}
