"""What calls to the mesh end with where they do not end with an answer, and what handlers may raise."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .handle import TaskInfo


class TaskmeshError(Exception):
    """Every error of this package. The codes are those of docs/reference/http-api.md, and `timed_out`."""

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
        #: The field at fault, such as `queue`.
        self.field = field
        #: When to try again, in seconds.
        self.retry_after = retry_after


class RefusedError(TaskmeshError):
    """It cannot be done, however often it is tried."""


class UnavailableError(TaskmeshError):
    """Nobody could do it now; tried again later, it may succeed."""


class TimedOutError(UnavailableError, TimeoutError):
    """No answer in time."""

    def __init__(self, message: str) -> None:
        super().__init__("timed_out", message)


class TaskFailedError(TaskmeshError):
    """The task has ended without a result: `code` is `dead` or `cancelled`."""

    def __init__(self, task: TaskInfo) -> None:
        reason = "" if task.error is None else f": {task.error}"
        super().__init__(task.status, f"task {task.id} ({task.type}) is {task.status}{reason}")
        self.task = task


class NonRetryableError(Exception):
    """Raised by a handler where another attempt cannot help: the task is dead at once."""


class RetryAfterError(Exception):
    """Raised by a handler that knows when another attempt makes sense, whatever the backoff says."""

    def __init__(self, seconds: float, message: str = "") -> None:
        super().__init__(message or f"to be tried again in {seconds} s")
        self.seconds = float(seconds)
