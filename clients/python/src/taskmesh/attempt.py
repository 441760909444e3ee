"""One run of a handler, from the data of its task to what the mesh is told of its end."""

from __future__ import annotations

import asyncio
import json
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from typing import Any

from .app import Task
from .current_task import CurrentTask, plain, running
from .errors import NonRetryableError, RetryAfterError
from .gen.external_worker_service_pb2 import TaskToRun
from .gen.task_pb2 import TaskError
from .gen.worker_service_pb2 import TaskFailure, TaskReport
from .lease import Lease
from .options import json_of

MOST_RESULT_BYTES = 1_048_576
#: A day, in seconds: the mesh waits no longer between two attempts.
LONGEST_RETRY = 86_400


class UnusableResult(NonRetryableError):
    """What the handler has returned cannot be kept: another attempt would return the same."""


class LeaseHadRunOut(Exception):
    """The handler was not begun, as the task may be somebody else's by now."""


class Attempt:
    def __init__(self, assigned: TaskToRun) -> None:
        self.assigned = assigned
        self.current = CurrentTask(
            id=assigned.task_id,
            name=assigned.type,
            queue=assigned.queue,
            attempt=assigned.attempt,
            fence=assigned.fence,
            traceparent=assigned.traceparent,
            tracestate=assigned.tracestate,
        )
        #: Once it has ended here, until the log says that it has ended.
        self.report: TaskReport | None = None
        self.future: Future[str] | None = None
        self._started_at_ms = 0
        #: By the monotonic clock.
        self._began = 0.0

    def __str__(self) -> str:
        return f"{self.assigned.type} {self.assigned.task_id}, attempt {self.assigned.attempt}"

    @property
    def is_running(self) -> bool:
        return self.future is not None and self.report is None

    def start(
        self, task: Task[..., Any], lease: Lease, loop: asyncio.AbstractEventLoop, threads: Executor
    ) -> Future[str]:
        """Coroutines run in the application's loop, functions in threads. Gives the result as JSON."""
        self._started_at_ms = now_ms()
        self._began = time.monotonic()
        if task.is_async:
            self.future = asyncio.run_coroutine_threadsafe(self._run_coroutine(task, lease), loop)
        else:
            self.future = threads.submit(self._run_function, task, lease)
        return self.future

    def stop(self) -> None:
        """Tells the handler to stop. What comes of it counts no more."""
        self.current.is_cancelled = True
        if self.future is not None:
            self.future.cancel()

    def end(self, **outcome: Any) -> TaskReport:
        """:param outcome: `result`, `failure` or `handed_back`"""
        # As far apart as it took, also where the clock was set meanwhile.
        took_ms = round((time.monotonic() - self._began) * 1000)
        was_run = self._started_at_ms != 0
        self.report = TaskReport(
            task_id=self.assigned.task_id,
            fence=self.assigned.fence,
            started_at_ms=self._started_at_ms,
            finished_at_ms=self._started_at_ms + took_ms if was_run else now_ms(),
            **outcome,
        )
        return self.report

    async def _run_coroutine(self, task: Task[..., Any], lease: Lease) -> str:
        with self._guarded(lease), running(self.current):
            return result_of(await task.bind(json.loads(self.assigned.data or "null"))())

    def _run_function(self, task: Task[..., Any], lease: Lease) -> str:
        with self._guarded(lease), running(self.current):
            return result_of(task.bind(json.loads(self.assigned.data or "null"))())

    @contextmanager
    def _guarded(self, lease: Lease) -> Iterator[None]:
        # It may have waited behind others, or the process may have stood still.
        if not lease.is_held:
            raise LeaseHadRunOut("the lease had run out")
        try:
            yield
        except SystemExit as error:
            raise RuntimeError(f"the handler has called sys.exit({error.code})") from error


def result_of(value: Any) -> str:
    try:
        text = json_of(value)
        size = len(text.encode())
    except (TypeError, ValueError, RecursionError) as error:
        raise UnusableResult(f"the handler's result is no JSON: {error}") from None
    if size > MOST_RESULT_BYTES:
        raise UnusableResult(f"the handler's result has {size} bytes of JSON, more than 1 MiB")
    return text


def outcome_of(future: Future[str]) -> dict[str, Any]:
    if future.cancelled():
        return {"failure": failure("CancelledError", "the handler has cancelled itself")}
    error = future.exception()
    if error is None:
        return {"result": future.result()}
    if isinstance(error, LeaseHadRunOut):
        return {"handed_back": str(error)}
    try:
        return {"failure": failure_of(error)}
    except Exception:
        # Errors are code of the application's, too.
        return {"failure": failure(type(error).__name__, "the error cannot be described")}


def failure_of(error: BaseException) -> TaskFailure:
    # The frames of this package say nothing to whoever reads the trace.
    frame = error.__traceback__
    while frame is not None and frame.tb_frame.f_globals.get("__package__") == __package__:
        frame = frame.tb_next
    lines = traceback.format_exception(type(error), error, frame)
    failed = failure(
        type(error).__name__,
        "".join(traceback.format_exception_only(error)).partition(": ")[2].strip(),
        stack="".join(lines)[-8_192:],
        retryable=not isinstance(error, NonRetryableError),
    )
    if isinstance(error, RetryAfterError):
        failed.retry_after_ms = round(1000 * min(max(0, error.seconds), LONGEST_RETRY))
    return failed


def failure(name: str, message: str, *, stack: str = "", **more: bool) -> TaskFailure:
    told = TaskError(name=name[:128], message=plain(message, 4_096), stack=plain(stack, 8_192))
    return TaskFailure(error=told, **{"retryable": True, **more})


def now_ms() -> int:
    return time.time_ns() // 1_000_000
