// The properties that a check can report as violated, in the learner's terms.
import type { Rule, Violation } from "../../test/simulation/raft/violation.js";

export interface Property {
  readonly name: string;
  readonly meaning: string;
}

const MEANINGS = {
  "election safety": "A term has at most one leader.",
  "one vote per term": "A server votes for at most one candidate in each term.",
  "leader completeness": "A leader's log contains every entry committed in earlier terms.",
  "log matching": "If two logs share an entry's index and term, they agree up to that entry.",
  "state machine safety": "All servers apply the same entry at each index.",
  "commit safety": "A leader commits only an entry of its own term that a majority has on disk.",
  durability: "A server has on disk whatever it votes for or acknowledges.",
  linearizability: "A read reflects every write that was committed before the read began.",
  liveness: "Once the faults are healed, the cluster makes progress.",
  "leader stability": "A server that reconnects does not depose a working leader.",
  "lease safety": "A worker's lease expires before the leader may reassign its tasks.",
  fencing: "Only a task's current attempt can finish it.",
  "core invariant": "The Raft core never reaches a state that the protocol rules out.",
  contract: "Your code returns what the comment above it specifies.",
  compilation: "Your file must compile, load and keep its exports.",
  exception: "Your code must not throw.",
  termination: "Your code must return.",
} as const;

export type PropertyName = keyof typeof MEANINGS;

const BY_RULE: Partial<Record<Rule, PropertyName>> = {
  "election safety": "election safety",
  "one vote a term": "one vote per term",
  "persist before answering": "durability",
  "log matching": "log matching",
  "leader completeness": "leader completeness",
  "commit needs a quorum on disk": "commit safety",
  "state machine safety": "state machine safety",
  "read index freshness": "linearizability",
  linearizability: "linearizability",
  "liveness after healing": "liveness",
  "liveness under lasting cuts": "liveness",
};

/** The core asserts some properties itself, before the simulator can detect a violation. */
const BY_ASSERTION: readonly (readonly [RegExp, PropertyName])[] = [
  [/second vote/, "one vote per term"],
  [/two leaders/, "election safety"],
  [/conflicts with the committed/, "state machine safety"],
];

export function property(name: PropertyName): Property {
  return { name, meaning: MEANINGS[name] };
}

export function propertyOf({ rule, detail }: Violation): PropertyName {
  const asserted = BY_ASSERTION.find(([pattern]) => pattern.test(detail))?.[1];
  return BY_RULE[rule] ?? asserted ?? "core invariant";
}

/** Thrown by the lab's own scenarios. */
export class PropertyViolation extends Error {
  override readonly name = "PropertyViolation";

  constructor(
    readonly property: PropertyName,
    detail: string,
  ) {
    super(detail);
  }
}
