// Encrypts the data, values and notices in the changes of a transaction. Keys, external IDs and counters stay in
// plaintext, because Redis must compare them.
import { NUMBERED_PREFIX_LENGTH } from "../../contract/input/transaction-limits.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Change, Placement, SetChange, SubmitChange } from "../../gen/mesh/v1/transaction.js";
import { ANY_TASK, FIELD, noticeContext, taskContext, variableContext } from "./cipher.js";
import type { Keyring } from "./keyring.js";

type EncryptDefinition = (task: TaskDefinition) => TaskDefinition;

/** @param queue the transaction's queue */
export function encryptChanges(
  changes: readonly Change[],
  queue: string,
  keyring: Keyring,
  encryptDefinition: EncryptDefinition,
): Change[] {
  const encryptNotice = (text: string, target = ""): string =>
    text && keyring.encrypt(text, noticeContext(target || queue));

  const encryptPlacement = (
    placement: Placement | undefined,
    target = "",
  ): Placement | undefined => {
    if (placement?.kind?.$case !== "park") return placement;
    const park = placement.kind.value;
    return {
      kind: { $case: "park", value: { ...park, notice: encryptNotice(park.notice, target) } },
    };
  };

  const encryptSubmit = (submit: SubmitChange): SubmitChange => {
    if (submit.task?.$case !== "definition") return submit;
    const { id, queue: target } = submit.task.value;
    // Redis completes a numbered ID, so the data is bound to its prefix. See inputContext.
    const owner = submit.numbered ? id.slice(0, NUMBERED_PREFIX_LENGTH) : id;
    const value = { ...encryptDefinition({ ...submit.task.value, id: owner }), id };
    return {
      ...submit,
      task: { $case: "definition", value },
      placement: encryptPlacement(submit.placement, target),
    };
  };

  const encryptSet = (set: SetChange): SetChange => {
    if (set.value?.$case !== "text" || set.variable === undefined) return set;
    const { owner, key } = set.variable;
    const isById = owner?.numbered === false && owner.uniqueKey + owner.link === "";
    const taskId = owner === undefined ? "" : isById ? owner.id : ANY_TASK;
    const context = variableContext((owner ?? set.variable).queue || queue, taskId, key);
    return {
      ...set,
      value: { $case: "text", value: set.value.value && keyring.encrypt(set.value.value, context) },
    };
  };

  const encryptKind = (kind: Change["kind"]): Change["kind"] => {
    switch (kind?.$case) {
      case "branch": {
        const nested = kind.value.changes.map((change) => ({ kind: encryptKind(change.kind) }));
        return { $case: "branch", value: { ...kind.value, changes: nested } };
      }
      case "submit":
        return { $case: "submit", value: encryptSubmit(kind.value) };
      case "edit": {
        const { task, data, placement } = kind.value;
        const value = {
          ...kind.value,
          data: data && keyring.encrypt(data, taskContext(task?.id ?? "", FIELD.data)),
          placement: encryptPlacement(placement, task?.queue),
        };
        return { $case: "edit", value };
      }
      case "set":
        return { $case: "set", value: encryptSet(kind.value) };
      case "publish":
        return {
          $case: "publish",
          value: { ...kind.value, text: encryptNotice(kind.value.text, kind.value.queue) },
        };
      case "cancel":
      case "delete":
      case "trim":
      case "increment":
      case "report":
      case undefined:
        return kind;
    }
  };

  return changes.map(({ kind }) => ({ kind: encryptKind(kind) }));
}
