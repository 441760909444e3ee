// What a balancing policy is: it says which of the nodes that could run a task gets it. Slots, types and
// labels are not its business: it is only asked about nodes that have them.
import { FALLBACK_TYPE } from "../../contract/worker-protocol.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import type { NodePace } from "./service-times.js";

export const POLICY_NAMES = [
  "least-loaded",
  "power-of-two-choices",
  "weighted",
  "label-aware",
] as const;
export type PolicyName = (typeof POLICY_NAMES)[number];

/** A node that takes work in this turn. Invariant: 0 <= freeSlots. */
export interface Opening {
  readonly worker: Candidate;
  /** Slots that are left in this turn. */
  freeSlots: number;
}

/** Tasks that are the same to a policy: the same nodes can run them. */
export interface Need {
  readonly type: string;
  readonly requires: readonly string[];
}

/** Chooses nodes for the tasks of one need, during one turn. Loads only grow while it is in use. */
export interface Selection {
  /**
   * The node that gets the next task. What it answers is taken: the caller occupies the slot before it
   * asks again. To be asked only while one of the openings has a free slot.
   */
  next(): Opening;
}

export interface BalancerPolicy {
  readonly name: PolicyName;

  /** @param openings nodes that can run tasks of this need, each with a free slot; at least one */
  select(need: Need, openings: readonly Opening[]): Selection;

  /**
   * How much of the mesh's work a node should get, relative to others; above 0. Where attempts are
   * short, a node that is ahead of its share has slots held back. Undefined: no shares are kept.
   */
  shareOf(worker: Candidate): number | undefined;
}

// A node as balancing sees it: what it can run, how much it runs, and how fast it is.

/** What a node said of itself when it attached, as far as the choice of a node depends on it. */
export type CandidateHello = Pick<
  WorkerHello,
  "types" | "heldTypes" | "labels" | "concurrency" | "queues"
>;

export interface Candidate {
  readonly id: string;
  readonly hello: CandidateHello;
  /** For a worker with a fallback handler: whether it takes a type that it does not list. */
  readonly isFallbackFor?: ((type: string) => boolean) | undefined;
  /** Running tasks, those proposed but not yet committed included. */
  readonly running: number;
  /** How long it takes for each type, beside the other nodes. */
  readonly pace: NodePace;
}

/** Whether a worker is given tasks of this queue; a node takes all. */
export function takesQueue({ hello }: Pick<Candidate, "hello">, queue: string): boolean {
  return hello.queues.length === 0 || hello.queues.includes(queue);
}

type Handling = Pick<Candidate, "hello" | "isFallbackFor">;

/** Whether a worker has a handler for the type. */
export function hasHandler({ hello, isFallbackFor }: Handling, type: string): boolean {
  return hello.types.includes(type) || isFallbackFor?.(type) === true;
}

/** Whether the handler that would run the type cannot start tasks now. */
export function isHeld({ types, heldTypes }: CandidateHello, type: string): boolean {
  return heldTypes.length > 0 && heldTypes.includes(types.includes(type) ? type : FALLBACK_TYPE);
}

/** Whether a node can run a task of this type with these requirements now, free or not. */
export function fits(worker: Handling, type: string, requires: readonly string[]): boolean {
  const { hello } = worker;
  if (!hasHandler(worker, type) || isHeld(hello, type)) return false;
  return requires.every((label) => hello.labels.includes(label));
}
