// What a journal implies for the children that its task has submitted.
import { createHash } from "node:crypto";
import type { KnownChild } from "../../gen/mesh/v1/workflow.js";
import { ULID_DIGITS } from "../input/identifiers.js";
import type { CallState, Journal } from "./journal.js";

const ULID_TIME_LENGTH = 10;

export interface SubmittedChild {
  readonly id: string;
  readonly type: string;
  readonly isKeyed: boolean;
  /** The index of the log entry that submitted it, which compares with a fence. */
  readonly index: number;
}

/** The ID of an invocation's current child. Empty if the worker derives it. Changing this would repeat children. */
export function childIdOf({ start, firstChildId, generation }: CallState): string {
  if (start !== undefined) return start.fact.childId;
  if (generation === 1 || firstChildId === "") return firstChildId;
  const digest = createHash("sha256").update(`${firstChildId}~${generation}`).digest();
  const random = digest.subarray(0, firstChildId.length - ULID_TIME_LENGTH);
  const digits = Array.from(random, (byte) => ULID_DIGITS[byte % ULID_DIGITS.length]);
  return firstChildId.slice(0, ULID_TIME_LENGTH) + digits.join("");
}

/**
 * After a rollback or a retry from a step, a run may submit other children than before, because its steps have new
 * results. It must not mistake an earlier child for one with new data.
 */
export function childRulesOf(
  journal: Journal,
  { id, type, isKeyed, index }: SubmittedChild,
): Pick<KnownChild, "isRequired" | "isChecked"> {
  // A run claims an invocation by its first child, and that has been replaced.
  if ((journal.invocationOf(id)?.generation ?? 1) > 1)
    return { isRequired: false, isChecked: false };
  const { restartFence, acceptedChildren } = journal;
  const acceptedFence = Math.max(acceptedChildren.get(type) ?? 0, acceptedChildren.get(id) ?? 0);
  return {
    isRequired: !isKeyed && index > Math.max(restartFence, acceptedFence),
    isChecked: Math.max(index, acceptedFence) < restartFence,
  };
}
