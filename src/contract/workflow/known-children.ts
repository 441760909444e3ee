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
 * A child is never replaced unless its invocation was undone. After a rollback or a retry from a step, the steps have
 * new results, so a run must not mistake an earlier child for one with new data either.
 */
export function childRulesOf(
  journal: Journal,
  { id, type, isKeyed, index }: SubmittedChild,
): Pick<KnownChild, "isRequired" | "isChecked"> {
  const call = journal.invocationOf(id);
  const isRenewed = call !== undefined && call.generation > 1;
  // A run claims an invocation by its first child, which therefore stands for the current one, if that has started.
  if (
    isRenewed &&
    (id !== call.firstChildId || journal.invocationOf(childIdOf(call)) === undefined)
  )
    return { isRequired: false, isChecked: false };
  const { restartFence, acceptedChildren } = journal;
  const acceptedFence = Math.max(acceptedChildren.get(type) ?? 0, acceptedChildren.get(id) ?? 0);
  return {
    isRequired: !isKeyed && index > acceptedFence,
    isChecked: !isRenewed && Math.max(index, acceptedFence) < restartFence,
  };
}
