// Reports the nodes whose scheduled backups are failing or overdue, from their registry records.
import type { NodeRecord } from "../../platform/discovery/records.js";
import type { Problem } from "../../queue/leader/attention/problems.js";

export function backupProblems(records: readonly NodeRecord[], nowMs: number): Problem[] {
  return records.flatMap(({ id, backupAtMs, backupDeadlineMs = Infinity, backupError }) => {
    const isOverdue = nowMs > backupDeadlineMs;
    if (!isOverdue && backupError === undefined) return [];
    const latest =
      backupAtMs === undefined ? "" : ` (the last is from ${new Date(backupAtMs).toISOString()})`;
    const state =
      backupError === undefined
        ? `overdue${latest}: check that the node keeps up with the leader`
        : `failing${latest}: ${backupError}`;
    return {
      kind: "overdue-backup",
      message: `the scheduled backup of ${id} is ${state}`,
      ...{ queue: "", count: 1, filter: {} },
      sinceMs: isOverdue ? backupDeadlineMs : undefined,
    };
  });
}
