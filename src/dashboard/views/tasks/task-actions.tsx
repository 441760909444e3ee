// The buttons that change one task.
import { useSignal } from "@preact/signals";
import type { TaskJson } from "../../../contract/resources/task.js";
import { runBulkAction } from "../../components/bulk-action.js";
import { requestConfirmation, runAndNotify } from "../../components/confirm.js";
import { call } from "../../state/calls.js";
import { goTo, hrefOf } from "../../state/route.js";
import { EditDialog, EventDialog } from "./task-dialogs.js";
import { Button } from "../../components/button.js";

interface TaskActionsProps {
  readonly task: TaskJson;
  /** Whether it has failed steps or dead children that a plain retry would not run again. */
  readonly hasFailedWork: boolean;
}

export function TaskActions({ task, hasFailedWork }: TaskActionsProps) {
  const { id, type, status, children, suspension, rollback } = task;
  const isRollingBack = rollback?.state === "active";
  // A dialog stays open if the task's status changes, so that no input is lost.
  const dialog = useSignal<"edit" | "event" | null>(null);
  const close = (): void => void (dialog.value = null);
  const canRetry = status === "dead" || status === "cancelled";
  const isFinished = canRetry || status === "completed";
  const retry = (query: string, notice: string): void =>
    void runAndNotify(call("POST", `tasks/${id}/retry${query}`), () => notice);
  return (
    <div class="task-actions">
      {suspension === undefined || suspension.events.length === 0 || isRollingBack ? null : (
        <Button onClick={() => (dialog.value = "event")}>Send event…</Button>
      )}
      {isFinished || isRollingBack || status === "running" ? null : (
        <Button onClick={() => (dialog.value = "edit")}>Edit…</Button>
      )}
      {rollback?.state === "failed" ? (
        <Button onClick={() => retry("", "Rollback continued.")}>Continue rollback</Button>
      ) : null}
      {canRetry && rollback?.state !== "failed" ? (
        <>
          {hasFailedWork ? (
            <Button
              title="Run only its failed steps and dead children again"
              onClick={() => retry("?failed=true", "Failed steps and dead children retried.")}
            >
              Retry what failed
            </Button>
          ) : null}
          <Button onClick={() => retry("", "Task retried.")}>Retry</Button>
          <Button
            title="Also retry the dependents and descendants that were cancelled with it"
            onClick={() => retry("?dependents=true", "Task retried with its dependents.")}
          >
            Retry with dependents
          </Button>
        </>
      ) : null}
      {isFinished || isRollingBack ? null : (
        <Button onClick={() => void runBulkAction("cancel", { ids: new Set([id]) })}>
          Cancel…
        </Button>
      )}
      {children ? (
        <Button onClick={() => void cancelDescendants(id, isFinished)}>
          {isFinished ? "Cancel descendants…" : "Cancel with descendants…"}
        </Button>
      ) : null}
      {isFinished ? (
        <Button class="danger" onClick={() => void deleteTask(id)}>
          Delete…
        </Button>
      ) : null}
      <a href={hrefOf("tasks", "new", { type, like: id })}>Submit a copy</a>
      {dialog.value === "edit" ? <EditDialog task={task} onClose={close} /> : null}
      {dialog.value === "event" ? <EventDialog task={task} onClose={close} /> : null}
    </div>
  );
}

async function cancelDescendants(id: string, isFinished: boolean): Promise<void> {
  const isConfirmed = await requestConfirmation({
    title: isFinished ? "Cancel this task's descendants?" : "Cancel this task and its descendants?",
    consequence:
      "Unfinished children are cancelled at every depth, and running handlers are aborted. Workflows run their undos first. Finished tasks are not affected.",
    action: "Cancel all",
  });
  if (!isConfirmed) return;
  await runAndNotify(
    call("DELETE", `tasks/${id}?descendants=true`),
    () => "Unfinished tasks cancelled.",
  );
}

async function deleteTask(id: string): Promise<void> {
  const isConfirmed = await requestConfirmation({
    title: "Delete this task?",
    consequence:
      "It is permanently deleted with its data, result, steps and logs. This cannot be undone.",
    action: "Delete task",
  });
  if (!isConfirmed) return;
  const deleted = call("POST", `tasks/${id}/delete`).then(() => goTo("tasks"));
  await runAndNotify(deleted, () => "Task deleted.");
}
