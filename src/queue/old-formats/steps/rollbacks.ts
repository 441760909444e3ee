// Converts the announcements of steps with undos, the phases of rollbacks, and the retries that the mesh has marked.
import { UNDO_PREFIX } from "../../../contract/workflow/journal.js";
import { CallKind, FactType } from "../../../gen/mesh/v1/workflow.js";
import { END, type History, jsonOf, justBefore, type Marker, split } from "./history.js";
import type { CallFields, StepNames } from "./step-names.js";
import { KIND } from "./records.js";

export function convertRollbacks(history: History, names: StepNames): void {
  for (const marker of history.ofType("rollback"))
    history.add(marker.position, marker, { type: FactType.ROLLBACK_STARTED });
  for (const marker of history.ofType("continued"))
    history.add(marker.position, marker, { type: FactType.RETRIED });
  // A plain retry has left no marker, but only a retry lets a task run after its rollback. A retry from a step is the
  // same to the journal, because the mesh has already removed the discarded records.
  for (const marker of [...history.ofType("rolled-back"), ...history.ofType("retried")]) {
    if (marker.type === "retried" && history.isRollingBackAt(marker.position)) continue;
    history.add(marker.position, marker, { type: FactType.ROLLBACK_FINISHED });
    if (history.awaitsRetry && marker.name === history.last?.name) continue;
    history.add(marker.position, marker, { type: FactType.RETRIED });
  }
  for (const marker of history.ofType("undoable")) convertAnnouncement(history, names, marker);
  for (const marker of history.ofType("undone")) convertUndone(history, names, marker);
}

/** Its subject is "<fence>:<try>:<step>". Try 0 only declares the undo of an invocation or of a stored result. */
function convertAnnouncement(history: History, names: StepNames, marker: Marker): void {
  const { subject, position } = marker;
  const step = jsonOf(marker) as string;
  const call = names.callOf(step);
  const isSettled = position < Math.max(history.lastOf("retried"), history.lastOf("rolled-back"));
  if (call.kind === CallKind.INVOKE)
    history.add(position, marker, { ...call, type: FactType.DECLARED });
  if (split(subject)[1].startsWith("0:") || isSettled || history.marker(`interrupted:${subject}`))
    return;
  history.add(position, marker, { ...call, type: FactType.STARTED });
  if (!history.isRollingBack || history.result(step)) return;
  // By retrying after the report of an unknown outcome, the operator has confirmed its reversal.
  const [fence, tryId] = split(subject);
  const report =
    history.marker(`reported:${subject}`) ??
    history.marker(`reported:${fence}:0:${split(tryId)[1]}`);
  const confirmedAt = history.nextOf(report?.position ?? END, "continued");
  if (confirmedAt < END)
    history.add(justBefore(confirmedAt), marker, { ...call, type: FactType.RESOLVED_NOT_DONE });
  else convertLateResult(history, call, subject);
}

/**
 * A try has sent its outcome as an event if its attempt had ended. Without that event, the rollback repeats the try
 * under the same key. Those facts take precedence, so the event may arrive at any time.
 */
function convertLateResult(history: History, call: CallFields, tryId: string): void {
  const name = `late:${tryId}`;
  const event = (history.marker(name, KIND.WAIT) ?? history.marker(name, KIND.EVENT))?.event;
  if (event === undefined) return;
  const { hasReturned, result } = jsonOf(event) as { hasReturned?: boolean; result?: unknown };
  const add = (value: string): void =>
    history.add(END, event, { ...call, type: FactType.COMPLETED }, value);
  if (hasReturned === true) add(result === undefined ? "" : JSON.stringify(result));
  // Python has sent the result as JSON text.
  else if (typeof result === "string") add(result);
}

/**
 * Its subject is "<fence of the result>:<step>". The fence is 0 if the operator has reversed a step without a result.
 * A retry from a step keeps the marker, even if it discards the result. The step then has a new key anyway, but a child
 * must not be used again.
 */
function convertUndone(history: History, names: StepNames, marker: Marker): void {
  const [fence, marked] = split(marker.subject);
  if (marked.startsWith("cancelled:")) return;
  const step = names.unmarked(marked);
  const [call, result] = [names.callOf(step), history.result(step)];
  if (result?.fence === Number(fence) && !history.result(UNDO_PREFIX + step))
    history.add(marker.position, marker, {
      type: FactType.COMPLETED,
      kind: CallKind.UNDO,
      name: call.name,
    });
  else if (result === undefined && (fence === "0" || call.kind === CallKind.INVOKE))
    history.addOutcome(marker.position, marker, { ...call, type: FactType.RESOLVED_NOT_DONE });
}
