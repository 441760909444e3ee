"""The current task's context, and the bridge from `logging` to the task's log."""

from __future__ import annotations

import json
import logging
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from .gen.task_log_pb2 import TaskLogLine

#: Lines that wait to be sent; the mesh takes no more at once. The oldest are dropped.
MOST_LINES = 1_000
MOST_CHARACTERS = 4_096


@dataclass
class CurrentTask:
    id: str = ""
    name: str = ""
    queue: str = "default"
    #: Starts at 1.
    attempt: int = 1
    #: Fencing token. It increases with each attempt, so other systems can reject stale writes.
    fence: int = 0
    #: W3C trace context of the task; empty if it has none.
    traceparent: str = ""
    #: Whether the handler should stop. Coroutines are also cancelled; threads must poll this.
    is_cancelled: bool = False
    percent: float | None = None
    lines: deque[TaskLogLine] = field(default_factory=lambda: deque(maxlen=MOST_LINES), repr=False)
    #: W3C tracestate that accompanies `traceparent`.
    tracestate: str = ""
    concurrency_key: str | None = None

    def progress(self, percent: float) -> None:
        """Reports progress, from 0 to 100."""
        self.percent = float(percent)


class ObservedTask(CurrentTask):
    """Records whether the handler learned of its cancellation, and so may have returned early."""

    saw_cancellation = False

    @property
    def is_cancelled(self) -> bool:
        is_cancelled = self._is_cancelled
        self.saw_cancellation |= is_cancelled
        return is_cancelled

    @is_cancelled.setter
    def is_cancelled(self, value: bool) -> None:
        self._is_cancelled = value


_current: ContextVar[CurrentTask] = ContextVar("taskmesh_task")


@contextmanager
def running(task: CurrentTask) -> Iterator[None]:
    """Has `task` be the current one for whatever the handler calls, starts and awaits."""
    token = _current.set(task)
    try:
        yield
    finally:
        _current.reset(token)


def current_task() -> CurrentTask:
    """Returns the running task, or a placeholder outside a worker, such as in a unit test."""
    return _current.get(None) or CurrentTask()


class TaskLogHandler(logging.Handler):
    """Keeps what a handler logs for `GET /tasks/{id}/logs`, with its `extra` as fields."""

    OWN_FIELDS = frozenset(logging.makeLogRecord({}).__dict__) | {"message", "asctime", "taskName"}

    def emit(self, record: logging.LogRecord) -> None:
        task = _current.get(None)
        if task is None:
            return
        try:
            extra = {key: record.__dict__[key] for key in record.__dict__.keys() - self.OWN_FIELDS}
            fields = json.dumps(extra, default=str) if extra else ""
            line = TaskLogLine(
                at_ms=round(record.created * 1000),
                attempt=task.attempt,
                level=level_of(record.levelno),
                message=plain(self.format(record), MOST_CHARACTERS),
                fields=fields if len(fields) <= MOST_CHARACTERS else "",
            )
            task.lines.append(line)
        except Exception:
            self.handleError(record)


def level_of(number: int) -> str:
    if number >= logging.ERROR:
        return "error"
    if number >= logging.WARNING:
        return "warn"
    return "info" if number >= logging.INFO else "debug"


def plain(text: str, length: int) -> str:
    """Text that can be sent: cut, and without halves of characters."""
    return text[:length].encode(errors="replace").decode()
