// The interface of a balancing policy, which chooses a node for each task. The caller first filters the nodes
// by slots, types and labels.
import { FALLBACK_TYPE } from "../../contract/worker-protocol.js";
import type { BatchType } from "../../gen/mesh/v1/batch.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import type { NodeServiceTimes } from "./service-times.js";

export const POLICY_NAMES = [
  "least-loaded",
  "power-of-two-choices",
  "weighted",
  "label-aware",
] as const;
export type PolicyName = (typeof POLICY_NAMES)[number];

/** The free slots that a worker offers in this scheduling turn. Invariant: 0 <= freeSlots. */
export interface SlotOffer {
  readonly worker: Candidate;
  /** Slots that are left in this turn. */
  freeSlots: number;
}

/** A task's type and required labels. Tasks with the same requirements can run on the same nodes. */
export interface TaskRequirements {
  readonly type: string;
  readonly requires: readonly string[];
}

/** The requirements of a task, together with its queue. */
export interface QueuedRequirements extends TaskRequirements {
  readonly queue: string;
}

/** Chooses nodes for tasks with the same requirements, during one turn. Loads only grow while it is in use. */
export interface Selection {
  /**
   * Returns the node for the next task. The caller must occupy the slot before calling again, and may call only
   * while an offer has a free slot.
   */
  next(): SlotOffer;
}

export interface BalancerPolicy {
  readonly name: PolicyName;

  /** @param offers nodes that can run these tasks, each with a free slot; at least one */
  select(requirements: TaskRequirements, offers: readonly SlotOffer[]): Selection;

  /**
   * A node's relative share of the mesh's work, above 0. If attempts are short, a node that is ahead of its
   * share has slots held back. Undefined if the policy does not enforce shares.
   */
  shareOf(worker: Candidate): number | undefined;
}

// A node as a policy sees it: its capabilities, its load and its speed.

/** The fields of a worker's hello that affect balancing. */
export type CandidateHello = Pick<
  WorkerHello,
  "types" | "heldTypes" | "labels" | "concurrency" | "queues" | "onlyLabel" | "batchTypes"
>;

export interface Candidate {
  readonly id: string;
  readonly hello: CandidateHello;
  /** For a worker with a fallback handler: whether it takes a type that it does not list. */
  readonly isFallbackFor?: ((type: string) => boolean) | undefined;
  /** By type, the queues whose tasks belong to another application. */
  readonly foreignQueues?: ReadonlyMap<string, readonly string[]> | undefined;
  /** Running tasks, including uncommitted assignments. A batch counts as one. */
  readonly running: number;
  /** Service time per type, relative to the other nodes. */
  readonly serviceTimes: NodeServiceTimes;
}

/** Whether a worker serves the queue. Nodes serve all queues. */
export function servesQueue({ hello }: Pick<Candidate, "hello">, queue: string): boolean {
  return hello.queues.length === 0 || hello.queues.includes(queue);
}

/** Whether another application has declared the type in this queue. */
export function isForeign(
  { foreignQueues }: Pick<Candidate, "foreignQueues">,
  type: string,
  queue: string,
): boolean {
  return foreignQueues?.get(type)?.includes(queue) === true;
}

type HandlerInfo = Pick<Candidate, "hello" | "isFallbackFor">;

/** Whether a worker has a handler for the type. */
export function hasHandler({ hello, isFallbackFor }: HandlerInfo, type: string): boolean {
  return hello.types.includes(type) || isFallbackFor?.(type) === true;
}

/** Undefined if the worker does not run the type in batches. */
export function batchTypeOf({ hello }: HandlerInfo, type: string): BatchType | undefined {
  return hello.batchTypes?.items.find((one) => one.type === type);
}

/** Whether the handler that would run the type cannot start tasks now. */
export function isTypeOnHold({ types, heldTypes }: CandidateHello, type: string): boolean {
  return heldTypes.length > 0 && heldTypes.includes(types.includes(type) ? type : FALLBACK_TYPE);
}

/** False if the worker is reserved for the tasks that require a certain label, and this task does not. */
export function isOpenTo({ onlyLabel }: CandidateHello, requires: readonly string[]): boolean {
  return onlyLabel === undefined || requires.includes(onlyLabel);
}

/** Whether a node can currently run a task with this type and these requirements, ignoring free slots. */
export function canRunTask(
  worker: HandlerInfo,
  type: string,
  requires: readonly string[],
): boolean {
  const { hello } = worker;
  if (!hasHandler(worker, type) || isTypeOnHold(hello, type)) return false;
  return isOpenTo(hello, requires) && requires.every((label) => hello.labels.includes(label));
}

/** Like `canRunTask`, but also considers the task's queue. */
export function isEligible(
  worker: HandlerInfo & Pick<Candidate, "foreignQueues">,
  { queue, type, requires }: QueuedRequirements,
): boolean {
  if (!servesQueue(worker, queue) || isForeign(worker, type, queue)) return false;
  return canRunTask(worker, type, requires);
}
