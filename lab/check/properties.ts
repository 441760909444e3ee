// The properties that a check can report as violated, in the learner's terms.
import type { Failure, TraceStep } from "./verdict.js";

const MEANINGS = {
  discovery: "The registry lists every running member, with its current address.",
  expiry: "The registry drops a member that has stopped.",
  completeness: "Every running node suspects a node that has stopped.",
  accuracy: "No node suspects a node that is running.",
  eligibility: "A task goes to a worker that accepts tasks and handles its type.",
  balance: "A task does not wait long for one worker if another had a free slot.",
  "failure avoidance": "A worker that fails every task receives few tasks.",
  "lease safety": "A worker's lease expires before its task is reassigned.",
  fencing: "An attempt that has been replaced cannot overwrite its successor or finish the task.",
  takeover: "A task without a live owner is assigned to an idle worker.",
  "election safety": "A term has at most one leader.",
  "one vote per term": "A server votes for at most one candidate in each term.",
  "leader stability": "A leader that can reach a majority stays the leader.",
  "leader completeness": "A leader's log contains every entry committed in earlier terms.",
  "log matching": "If two logs share an entry's index and term, they agree up to that entry.",
  "no lost tasks": "An acknowledged task stays at its index in the log, whichever node leads.",
  "state machine safety": "All servers apply the same entries in the same order.",
  "commit safety": "An entry commits only when no future leader can overwrite it.",
  durability: "A server has on disk whatever it votes for or acknowledges.",
  compaction: "A snapshot replaces the entries that it covers.",
  linearizability: "A read reflects every write that was committed before the read began.",
  liveness: "The system makes progress whenever the faults allow it.",
  traffic: "A process sends a bounded number of messages per second.",
  "core invariant": "The Raft core never reaches a state that the protocol rules out.",
  interface: "Your code returns and passes the values that the types and comments describe.",
  determinism: "The same inputs produce the same run.",
  compilation: "Your file must compile, load and keep its exports.",
  exception: "Your code must not throw.",
  termination: "Your code must return.",
} as const;

export type PropertyName = keyof typeof MEANINGS;

export class PropertyViolation extends Error {
  override readonly name = "PropertyViolation";

  constructor(
    readonly property: PropertyName,
    detail: string,
    options?: ErrorOptions,
  ) {
    super(detail, options);
  }
}

export function failure(
  name: PropertyName,
  detail: string,
  steps: readonly TraceStep[] = [],
): Failure {
  return { kind: "failed", property: { name, meaning: MEANINGS[name] }, detail, steps };
}
