"""A task's handle, with the interface of Celery's AsyncResult."""

from typing import Any

from ..client.handle import Handle
from ..errors import RefusedError, TaskFailedError, TaskmeshError
from ..task_info import TaskInfo
from .registry import app
from .tagged_task import untagged
from .transactions import cancel_unsent, withdraw
from .unsupported import unsupported_attribute, unsupported_option

#: The name of the error of a task that has expired, or was revoked while it ran.
REVOKED = "TaskRevokedError"
#: The event that tells a worker not to run the task again.
REVOKE_EVENT = "celery.revoked"
#: Celery reports PENDING for a task that it does not know.
UNKNOWN_TASK_CODES = ("not_found", "gone", "not_committed", "not_relayed", "not_submitted")


class AsyncResult:
    def __init__(self, id: str | Handle[Any]) -> None:
        #: The native handle.
        self.handle = id if isinstance(id, Handle) else app.handle(str(id))

    def __repr__(self) -> str:
        return f"<AsyncResult: {self.id}>"

    def __str__(self) -> str:
        return self.id

    def __getattr__(self, name: str) -> Any:
        raise unsupported_attribute("AsyncResult", name)

    @property
    def id(self) -> str:
        return self.handle.id

    task_id = id

    def get(self, timeout: float | None = None, propagate: bool = True, **options: Any) -> Any:
        """:raises TaskFailedError: if the task has failed, unless `propagate` is false"""
        # These tune how Celery waits, and do not change the outcome.
        for option in options.keys() - {"interval", "disable_sync_subtasks"}:
            raise unsupported_option("AsyncResult.get", option)
        try:
            return untagged(self.handle.result(timeout))
        except TaskFailedError as error:
            if propagate:
                raise
            return error

    wait = get

    @property
    def state(self) -> str:
        task = self._task()
        if task is None:
            return "PENDING"
        if task.status == "dead":
            return "REVOKED" if (task.error or "").startswith(REVOKED) else "FAILURE"
        if task.status == "running":
            return str(_custom_state(task).get("state") or "STARTED")
        waiting = "RETRY" if task.attempts else "PENDING"
        return {"completed": "SUCCESS", "cancelled": "REVOKED"}.get(task.status, waiting)

    status = state

    @property
    def result(self) -> Any:
        """The return value, the error, or the `meta` of `update_state`."""
        task = self._task()
        if task is None:
            return None
        if task.status in ("completed", "dead", "cancelled"):
            return self.get(propagate=False)
        return untagged(_custom_state(task).get("meta"))

    info = result

    @property
    def traceback(self) -> str | None:
        task = self._task()
        return task.history[-1].stack if task and task.history else None

    def ready(self) -> bool:
        return self.state in ("SUCCESS", "FAILURE", "REVOKED")

    def successful(self) -> bool:
        return self.state == "SUCCESS"

    def failed(self) -> bool:
        return self.state == "FAILURE"

    def revoke(self, terminate: bool = False, **options: Any) -> None:
        """Cancels the task. Without `terminate`, a running one continues but is not retried."""
        for option in options:
            raise unsupported_option("AsyncResult.revoke", option)
        if withdraw(self.id, app._outbox_alias):
            return
        task, is_on_mesh = app._look_up(self.id)
        if task is not None and not is_on_mesh and task.status == "pending":
            cancel_unsent(app, self.id, app._outbox_alias)
            # The submission may have arrived first.
            task = app._read(self.id)
        if task is None or task.status in ("completed", "dead", "cancelled"):
            return
        # The original handle may not have seen the commit yet.
        handle = app.handle(self.id)
        try:
            if terminate or task.status != "running":
                handle.cancel()
            else:
                handle.send_event(REVOKE_EVENT)
        except RefusedError as error:
            if error.code not in ("already_ended", "not_found", "gone"):
                raise

    def forget(self) -> None:
        if self._task() is not None:
            self.handle.delete()

    def _task(self) -> TaskInfo | None:
        try:
            return self.handle.info()
        except TaskmeshError as error:
            if error.code not in UNKNOWN_TASK_CODES:
                raise
            return None


def _custom_state(task: TaskInfo) -> dict[str, Any]:
    return task.progress_data if isinstance(task.progress_data, dict) else {}
