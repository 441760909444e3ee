"""One run of a handler, from the data of its task to what the mesh is told of its end."""

from __future__ import annotations

import asyncio
import json
import math
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

from .app import Task
from .current_task import CurrentTask, ObservedTask, plain, running
from .errors import NonRetryableError, RetryAfterError
from .gen.external_worker_service_pb2 import TaskToRun
from .gen.task_pb2 import TaskError
from .gen.worker_service_pb2 import TaskFailure, TaskReport
from .lease import Lease
from .options import json_of

MOST_RESULT_BYTES = 1_048_576
#: A day, in seconds: the mesh waits no longer between two attempts.
LONGEST_RETRY = 86_400

#: One field of a TaskReport: `result`, `failure` or `handed_back`.
Outcome = dict[str, Any]
#: The server matches this exact text.
LEASE_EXPIRED = "the lease had run out"
#: Returns a prefetched task without recording an attempt. The server matches this exact text.
UNSTARTED = "unstarted"


class UnusableResult(NonRetryableError):
    """What the handler has returned cannot be kept: another attempt would return the same."""


class Attempt:
    """A runner calls `begin` and `finish` from any thread, and the callbacks run in that thread."""

    def __init__(
        self,
        assigned: TaskToRun,
        lease: Lease,
        on_begin: Callable[[Attempt], object],
        on_finish: Callable[[Attempt], object],
    ) -> None:
        self.assigned = assigned
        self.current = current_of(assigned)
        self.outcome: Outcome | None = None
        #: Once it has ended here, until the log says that it has ended.
        self.report: TaskReport | None = None
        #: Set by a runner that can stop the handler.
        self.interrupt: Callable[[], None] | None = None
        self.timeout: asyncio.TimerHandle | None = None
        #: A prefetched task must not start from this time on, by the monotonic clock.
        self.start_limit = math.inf
        self.is_dispatched = self.is_stopped = False
        #: Reported to the mesh if the handler stops because the lease was lost.
        self.abort_reason = LEASE_EXPIRED
        self._lease, self._on_begin, self._on_finish = lease, on_begin, on_finish
        #: Makes `begin` and `withdraw` mutually exclusive.
        self._lock = threading.Lock()
        self._started_at_ms = 0
        #: By the monotonic clock.
        self._began = self._finished = 0.0

    def __str__(self) -> str:
        return f"{self.assigned.type} {self.assigned.task_id}, attempt {self.assigned.attempt}"

    @property
    def is_running(self) -> bool:
        return self.is_dispatched and self.report is None

    @property
    def elapsed_seconds(self) -> float:
        return (self._finished or time.monotonic()) - self._began

    @property
    def is_returnable(self) -> bool:
        """Whether it was prefetched and has neither started nor been reported."""
        return self.report is None and self._started_at_ms == 0 and self.assigned.prefetched

    @property
    def is_returned(self) -> bool:
        return self.report is not None and self.report.handed_back == UNSTARTED

    def begin(self) -> bool:
        """Returns whether the handler may start now."""
        with self._lock:
            if self.is_stopped or not self._lease.is_held or time.monotonic() >= self.start_limit:
                self.finish(
                    {"handed_back": UNSTARTED if self.assigned.prefetched else LEASE_EXPIRED}
                )
                return False
            self._started_at_ms, self._began = now_ms(), time.monotonic()
        self._on_begin(self)
        return True

    def finish(self, outcome: Outcome) -> None:
        if outcome.get("handed_back") == UNSTARTED:
            # A pool process checks the start limit again, after `begin`.
            self._started_at_ms = 0
        self._finished = time.monotonic()
        self.outcome = outcome
        self._on_finish(self)

    def withdraw(self) -> bool:
        """Prevents the handler from starting. Returns False if it already has."""
        with self._lock:
            if self._started_at_ms != 0:
                return False
            self.is_stopped = True
            return True

    def stop(self) -> None:
        """Asks the handler to stop, unless it has finished."""
        if self.outcome is not None:
            return
        self.is_stopped = self.current.is_cancelled = True
        interrupt, self.interrupt = self.interrupt, None
        if interrupt is not None:
            interrupt()

    def end(self, **outcome: Any) -> TaskReport:
        """:param outcome: `result`, `failure` or `handed_back`"""
        # As far apart as it took, also where the clock was set meanwhile.
        took_ms = round(self.elapsed_seconds * 1000)
        was_run = self._started_at_ms != 0
        self.report = TaskReport(
            task_id=self.assigned.task_id,
            fence=self.assigned.fence,
            started_at_ms=self._started_at_ms,
            finished_at_ms=self._started_at_ms + took_ms if was_run else now_ms(),
            **outcome,
        )
        return self.report


def current_of(assigned: TaskToRun) -> ObservedTask:
    return ObservedTask(
        id=assigned.task_id,
        name=assigned.type,
        queue=assigned.queue,
        attempt=assigned.attempt,
        fence=assigned.fence,
        traceparent=assigned.traceparent,
        tracestate=assigned.tracestate,
        concurrency_key=assigned.concurrency_key or None,
    )


async def run_coroutine(task: Task[..., Any], assigned: TaskToRun, current: CurrentTask) -> Outcome:
    try:
        with running(current):
            return {"result": result_of(await task.bind(json.loads(assigned.data or "null"))())}
    except (KeyboardInterrupt, GeneratorExit):
        raise
    except BaseException as error:
        return outcome_of(error)


def run_function(task: Task[..., Any], assigned: TaskToRun, current: CurrentTask) -> Outcome:
    try:
        with running(current):
            return {"result": result_of(task.bind(json.loads(assigned.data or "null"))())}
    except BaseException as error:
        return outcome_of(error)


def result_of(value: Any) -> str:
    try:
        text = json_of(value)
        size = len(text.encode())
    except (TypeError, ValueError, RecursionError) as error:
        raise UnusableResult(f"the handler's result is not JSON-serializable: {error}") from None
    if size > MOST_RESULT_BYTES:
        raise UnusableResult(f"the handler's result is {size} bytes of JSON; the limit is 1 MiB")
    return text


def outcome_of(error: BaseException) -> Outcome:
    if isinstance(error, asyncio.CancelledError):
        return {"failure": failure("CancelledError", "the handler cancelled itself")}
    if isinstance(error, SystemExit):
        message = f"the handler called sys.exit({error.code})"
        error = RuntimeError(message).with_traceback(error.__traceback__)
    try:
        return {"failure": failure_of(error)}
    except Exception:
        # Errors are code of the application's, too.
        return {"failure": failure(type(error).__name__, "the exception cannot be formatted")}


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
