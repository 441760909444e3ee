// The buttons that change one task.
import { useSignal } from "@preact/signals";
import type { TaskJson } from "../../../contract/resources/task.js";
import type { StoppedStep } from "../../../contract/retry-preview.js";
import { type Action, ActionButton } from "../../components/action.js";
import { bulkAction } from "../../components/bulk-action.js";
import { goTo, hrefOf } from "../../state/route.js";
import { retryAction } from "./retry.js";
import { ResolveDialog } from "./stop.js";
import { EditDialog, EventDialog } from "./task-dialogs.js";
import { Button } from "../../components/button.js";

interface TaskActionsProps {
  readonly task: TaskJson;
  /** Whether it has dead children that a plain retry would not run again. */
  readonly hasDeadChildren: boolean;
  readonly stoppedStep: StoppedStep | undefined;
}

export function TaskActions({ task, hasDeadChildren, stoppedStep }: TaskActionsProps) {
  const { id, type, status, children, suspension, rollback } = task;
  const isRollingBack = rollback?.state === "active";
  // A dialog stays open if the task's status changes, so that no input is lost.
  const dialog = useSignal<"edit" | "event" | StoppedStep | null>(null);
  const close = (): void => void (dialog.value = null);
  const canRetry = status === "dead" || status === "cancelled";
  const isFinished = canRetry || status === "completed";
  return (
    <div class="task-actions">
      {suspension === undefined || suspension.events.length === 0 || isRollingBack ? null : (
        <Button onClick={() => (dialog.value = "event")}>Send event…</Button>
      )}
      {isFinished || isRollingBack || status === "running" ? null : (
        <Button onClick={() => (dialog.value = "edit")}>Edit…</Button>
      )}
      {stoppedStep === undefined ? null : (
        <Button onClick={() => (dialog.value = stoppedStep)}>Resolve…</Button>
      )}
      {canRetry ? <ActionButton run={retryAction(task, {})}>Retry</ActionButton> : null}
      {canRetry && hasDeadChildren ? (
        <ActionButton
          run={retryAction(task, { failed: "true" }, "Task and dead children retried.")}
        >
          Retry with dead children
        </ActionButton>
      ) : null}
      {canRetry && rollback?.state !== "failed" ? (
        <ActionButton
          title="Also retry the dependents and descendants that were cancelled with it"
          run={retryAction(task, { dependents: "true" })}
        >
          Retry with dependents
        </ActionButton>
      ) : null}
      {isFinished || isRollingBack ? null : (
        <>
          <ActionButton run={bulkAction("cancel", { ids: [id] })}>Cancel…</ActionButton>
          {children ? (
            <ActionButton run={bulkAction("cancel", { ids: [id], descendants: true })}>
              Cancel with descendants…
            </ActionButton>
          ) : null}
        </>
      )}
      {children && (isFinished || isRollingBack) ? (
        <ActionButton run={cancelDescendants(id)}>Cancel descendants…</ActionButton>
      ) : null}
      {isFinished ? (
        <ActionButton class="danger" run={deleteTask(id)}>
          Delete…
        </ActionButton>
      ) : null}
      <a href={hrefOf("tasks", "new", { type, like: id })}>Submit a copy</a>
      {dialog.value === "edit" ? <EditDialog task={task} onClose={close} /> : null}
      {dialog.value === "event" ? <EventDialog task={task} onClose={close} /> : null}
      {dialog.value !== null && typeof dialog.value === "object" ? (
        <ResolveDialog task={task} step={dialog.value} onClose={close} />
      ) : null}
    </div>
  );
}

function cancelDescendants(id: string): Action {
  return async ({ confirm, send }) => {
    await confirm({
      title: "Cancel this task's descendants?",
      consequence:
        "Unfinished children are cancelled at every depth, and so are the tasks that depend on them. Running handlers are aborted, but BullMQ and Celery jobs run to their end. Workflows run their undos first.",
      action: "Cancel all",
    });
    await send("DELETE", `tasks/${id}?descendants=true`);
    return "Unfinished descendants cancelled.";
  };
}

function deleteTask(id: string): Action {
  return async ({ confirm, send }) => {
    await confirm({
      title: "Delete this task?",
      consequence:
        "It is permanently deleted with its data, result, steps and logs. This cannot be undone.",
      action: "Delete task",
    });
    await send("POST", `tasks/${id}/delete`);
    goTo("tasks");
    return "Task deleted.";
  };
}
