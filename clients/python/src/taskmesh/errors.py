"""Errors raised by calls to the mesh, and errors that handlers can raise."""

import functools
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from .redaction import redact
from .times import Delay, delay_seconds
lazy from .task_info import TaskInfo

PROXY_LIMIT_HINT = (
    "raise the proxy's limit on the size or duration of a request (in nginx, client_max_body_size)"
)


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

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.args), vars(self)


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


class UnusableResult(NonRetryableError):
    """The handler's result cannot be stored, and another attempt would not change that."""


class TaskStoppedError(NonRetryableError):
    """A workflow cannot safely continue or roll back. The message has the remedy.

    A handler cannot catch it, but middleware sees it, and the test helpers raise it.
    """


class ChildFailedError(Exception):
    """The child of an `invoke` has finished without a result. Every replay raises this again."""

    def __init__(self, id: str, type: str, status: str, error: str | None = None) -> None:
        super().__init__(f"child {id} ({type}) is {status}{f': {error}' if error else ''}")
        self.id = id
        self.type = type
        #: `dead`, `cancelled`, or `gone` if the child was removed.
        self.status = status
        #: The name and message of the child's last error.
        self.error = error

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.args), vars(self)


class InvalidEventError(NonRetryableError):
    """An event does not match the `type` of its wait. Every replay raises this again."""

    def __init__(self, message: str, value: Any = None) -> None:
        super().__init__(message)
        #: The event, as plain JSON.
        self.value = value


class InvalidDataError(Exception):
    """A task's data does not fit its function. It is retried, because a newer worker may fit."""


class StepTimeoutError(TimeoutError):
    """The function of a step did not finish within the step's `timeout`."""


class SoftTimeoutError(Exception):
    """Raised in a handler that has exceeded its `soft_timeout`, so that it can clean up."""

    def __init__(self, message: str = "the handler exceeded its soft time limit") -> None:
        super().__init__(message)


class RetryAfterError(Exception):
    """Raise this in a handler to retry after `seconds`, overriding the backoff.

    It uses an attempt; `current_task().snooze` does not. `seconds` can also be a Retry-After
    header.
    """

    def __init__(self, seconds: Delay, message: str = "") -> None:
        delay = delay_seconds(seconds)
        super().__init__(message or f"retry in {delay} s")
        self.seconds = float(delay)

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.args), vars(self)


def _unpickle(kind: type[Exception], args: tuple[Any, ...]) -> Exception:
    """Skips the constructor, whose parameters differ from `args`."""
    error = kind.__new__(kind)
    error.args = args
    return error


def leaves_of(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in leaves_of(member)]
    return [error]


def sources_of(error: BaseException, follows_context: bool = False) -> list[BaseException]:
    """The error and all that it wraps.

    `__context__` counts only on request: a failed compensation must not void the error it handles.
    """
    seen: dict[int, BaseException] = {}
    stack = [error]
    while stack:
        if id(one := stack.pop()) not in seen:
            seen[id(one)] = one
            stack += [] if one.__cause__ is None else [one.__cause__]
            stack += [one.__context__] if follows_context and one.__context__ is not None else []
            stack += one.exceptions if isinstance(one, BaseExceptionGroup) else ()
    return list(seen.values())


def is_retryable(error: BaseException, retry_on: tuple[type[BaseException], ...] | None) -> bool:
    """Whether a task with this `retry_on` may be retried. A group needs only listed members."""
    if isinstance(error, NonRetryableError):
        return False
    if retry_on is None or isinstance(error, retry_on):
        return True
    retried = (RetryAfterError, InvalidDataError, *retry_on)
    return all(isinstance(leaf, retried) for leaf in leaves_of(error))


def is_temporary(error: BaseException) -> bool:
    """Whether the same call to the mesh may succeed later."""
    return isinstance(error, UnavailableError) or (
        isinstance(error, RefusedError) and error.retry_after is not None
    )


def message_of(error: BaseException) -> str:
    """A group's own message does not describe what failed, so this lists its members."""
    if isinstance(error, BaseExceptionGroup):
        members = (f"{type(leaf).__name__}: {message_of(leaf)}" for leaf in leaves_of(error))
        return f"{error.message}: {'; '.join(members)}"
    try:
        return str(error)
    except Exception:
        return "the exception cannot be formatted"


@functools.lru_cache(maxsize=1024)
def warn_once(message: str) -> None:
    logging.getLogger("taskmesh").warning("%s", message)


def invalid(field: str, rule: str) -> RefusedError:
    return RefusedError("invalid_field", f"{field} {rule}", field=field)


@contextmanager
def converting(field: str, value: object, expected: str) -> Iterator[None]:
    """Replaces the error of a failed conversion with one that names the field."""
    try:
        yield
    except (AttributeError, OverflowError, TypeError, ValueError) as error:
        shown = redact(repr(value))
        cause = error if shown == repr(value) else None
        raise invalid(field, f"cannot be {shown:.200}; use {expected}") from cause


@contextmanager
def unless_forbidden() -> Iterator[None]:
    """Ends the block quietly if the token does not allow one of its calls."""
    try:
        yield
    except RefusedError as error:
        if error.code != "forbidden":
            raise


def require_readable(message: Any, subject: str) -> None:
    """Rejects a response whose values are placeholders."""
    if message.unopened:
        raise RefusedError("unopened", f"{subject} cannot be read: {message.unopened}")
    if message.payload_hidden:
        raise RefusedError("forbidden", f"reading {subject} requires the operate role")
