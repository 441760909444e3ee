// Logs the tasks that are assigned to this node, and how each attempt ends. It reads only committed changes, and
// prints no data, results or errors.
import type { QueueChange, RunningTask } from "../../contract/worker-protocol.js";
import { logField } from "../../platform/telemetry/logger.js";

const WINDOW_MS = 10_000;
const LINES_PER_WINDOW = 200;
/** Beyond this, a task that moves is logged as an ordinary assignment. */
const MAX_RELEASED_TASKS = 10_000;

export type AssignmentLogLevel = "info" | "debug";

export class AssignmentLog {
  readonly #nodeId: string;
  readonly #log: (fields: object, message: string) => void;
  /** The owner of each interrupted attempt, by task ID, until the next attempt ends. */
  readonly #releasedBy = new Map<string, string>();
  /** The lowest fence that this process has run. Earlier attempts are history that the node replays. */
  #firstFence = Infinity;
  #linesInWindow = 0;

  constructor(nodeId: string, log: (fields: object, message: string) => void) {
    this.#nodeId = nodeId;
    this.#log = log;
  }

  /** The node's worker has accepted the attempt. Call it after `applied` has seen its entry. */
  accepted(running: RunningTask): void {
    const { nodeId, fence, assignment } = running;
    this.#firstFence = Math.min(this.#firstFence, fence);
    const from = this.#releasedBy.get(assignment.taskId) ?? nodeId;
    this.#write(
      running,
      from === nodeId ? `task assigned to ${nodeId}` : `task moved from ${from} to ${nodeId}`,
    );
  }

  applied(changes: readonly QueueChange[]): void {
    for (const change of changes) {
      if (change.kind === "assigned" || !("running" in change)) continue;
      const { running } = change;
      if (running === undefined) continue;
      this.#trackOwner(change, running);
      if (running.nodeId === this.#nodeId && running.fence >= this.#firstFence)
        this.#write(running, messageOf(change, running.nodeId));
    }
  }

  /** The entries that a snapshot skips may have given the released tasks other owners. */
  restored(): void {
    this.#releasedBy.clear();
  }

  #trackOwner(change: Ending, { nodeId, assignment }: RunningTask): void {
    this.#releasedBy.delete(assignment.taskId);
    if (change.kind !== "released" || change.release.suspension !== undefined) return;
    if (this.#releasedBy.size >= MAX_RELEASED_TASKS) this.#releasedBy.clear();
    this.#releasedBy.set(assignment.taskId, nodeId);
  }

  #write({ assignment }: RunningTask, message: string): void {
    if (this.#linesInWindow === 0) setTimeout(() => this.#closeWindow(), WINDOW_MS).unref();
    this.#linesInWindow += 1;
    if (this.#linesInWindow > LINES_PER_WINDOW) return;
    const fields = { [logField.taskId]: assignment.taskId, [logField.taskType]: assignment.type };
    this.#log(fields, message);
  }

  #closeWindow(): void {
    const omitted = this.#linesInWindow - LINES_PER_WINDOW;
    this.#linesInWindow = 0;
    if (omitted > 0) this.#log({ omitted }, "omitted lines about tasks");
  }
}

type Ending = Extract<QueueChange, { kind: "finished" | "released" | "cancelled" | "overdue" }>;

function messageOf(change: Ending, nodeId: string): string {
  switch (change.kind) {
    case "finished":
      return change.finish.outcome?.$case === "completed"
        ? `task completed on ${nodeId}`
        : `task failed attempt ${change.running.assignment.attempt} on ${nodeId}`;
    case "released":
      return change.release.suspension === undefined
        ? `task released from ${nodeId}`
        : `task suspended on ${nodeId}`;
    case "cancelled":
      return `task cancelled on ${nodeId}`;
    case "overdue":
      return `task exceeded its deadline on ${nodeId}`;
  }
}
