// Notes from the first moment on what a node's Raft and its lease do: before there is anything else of the node.
import type { RaftEvent, RaftNode } from "../../raft/index.js";
import { NodeEventLog, noteRaft } from "../reads/self/node-event-log.js";
import type { NodeParts } from "./node-parts.js";
import { voters } from "./raft-members.js";

export interface OwnAccount {
  readonly nodeEventLog: NodeEventLog;
  readonly raftDid: (happenings: readonly RaftEvent[]) => void;
  readonly leaseChanged: (isHeld: boolean, running: number) => void;
  /** Since a leader was heard from, or this node led itself; undefined where neither was. */
  readonly silentMs: (ticks: number | undefined) => number | undefined;
}

/** @param raft there once anything happens */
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
