// The signs of a wrong replay or rollback that SDKs store as markers, and that operators see as `unsafe-replay`.
import type { ReplayNotice } from "../gen/mesh/v1/steps.js";
import { RESERVED_STEP_PREFIX } from "./input/request-limits.js";

const MESSAGES = {
  "child-changed": (type: string): string =>
    `A replay submitted a child of type ${type} with different data and received the earlier child, so work may be missing. Give the child a key.`,
  "step-rerun": (step: string): string =>
    `Step ${step} ran again after later steps had acted on its error, so it may have followed its own compensation. Wrap the handler in a workflow.`,
  "shared-name": (step: string): string =>
    `Parallel branches share the step name ${step} and their order cannot be checked, so a replay may give one branch the result of another. Put the item's ID in the name.`,
  "path-changed": (step: string): string =>
    `A later run continued without step ${step}, which may have been a compensation. Check the task's effects, and move all I/O into steps.`,
  "kept-result": (name: string): string =>
    `A retry after a rollback kept ${name}, although an earlier step now has another result. Check whether the kept steps and children used the undone one, and give such steps an undo.`,
  "undone-result": (step: string): string =>
    `Step ${step} returned the same result that a rollback had undone, so its effect may not have happened again. Check the effect, and use the idempotency key that the SDK gives the step.`,
  "unstopped-child": (type: string): string =>
    `An invoked child of type ${type} may have taken effect, and its parent's rollback did not undo it. List this task's children with "taskmesh tasks --parent ID" and check their effects. If any undos are missing, give the invoke and the child's steps undos.`,
  "unconfirmed-step": (step: string): string =>
    `A rollback ended the tries of step ${step}, so it has no result to undo. If only a response was lost, the step has taken effect. Check it.`,
};
const NOTICE_MARKER = new RegExp(`^${RESERVED_STEP_PREFIX}notice:([^:]+):(.*)$`, "s");

export type NoticeKind = keyof typeof MESSAGES;

/** Undefined unless the marker is a notice of a known kind. */
export function noticeOf(marker: string): ReplayNotice | undefined {
  const [, kind = "", name = ""] = NOTICE_MARKER.exec(marker) ?? [];
  if (!Object.hasOwn(MESSAGES, kind)) return undefined;
  return { kind, name, message: MESSAGES[kind as NoticeKind](JSON.stringify(name)) };
}
