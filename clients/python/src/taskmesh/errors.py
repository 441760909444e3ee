"""Errors raised by calls to the mesh, and errors that handlers can raise."""

from __future__ import annotations

from .task_info import TaskInfo


class TaskmeshError(Exception):
    """Base class of client errors. `code` is `timed_out` or one from docs/reference/http-api.md."""

    def __init__(
        self,
        code: str,
        message: str,
        *,
        field: str | None = None,
        retry_after: float | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        #: The invalid field, such as `queue`.
        self.field = field
        #: Seconds to wait before retrying.
        self.retry_after = retry_after


class RefusedError(TaskmeshError):
    """The request was rejected, and retrying will not help."""


class UnavailableError(TaskmeshError):
    """The mesh is temporarily unavailable. A retry may succeed."""


class TimedOutError(UnavailableError, TimeoutError):
    """The call timed out."""

    def __init__(self, message: str) -> None:
        super().__init__("timed_out", message)


class TaskFailedError(TaskmeshError):
    """The task finished without a result: `code` is `dead` or `cancelled`."""

    def __init__(self, task: TaskInfo) -> None:
        reason = "" if task.error is None else f": {task.error}"
        super().__init__(task.status, f"task {task.id} ({task.type}) is {task.status}{reason}")
        self.task = task


class NonRetryableError(Exception):
    """Raise this in a handler to mark the task dead without further attempts."""


class RetryAfterError(Exception):
    """Raise this in a handler to retry after `seconds`, overriding the backoff."""

    def __init__(self, seconds: float, message: str = "") -> None:
        super().__init__(message or f"retry in {seconds} s")
        self.seconds = float(seconds)
