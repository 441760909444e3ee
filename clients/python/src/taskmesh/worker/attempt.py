"""One run of a handler, from its task's data to the outcome that is reported to the mesh."""

import asyncio
import logging
import math
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from types import FrameType
from typing import Any

from ..client.app import App, Task
from ..errors import (
    NonRetryableError,
    RetryAfterError,
    SoftTimeoutError,
    TaskStoppedError,
    UnusableResult,
    is_retryable,
    leaves_of,
    message_of,
)
from ..gen.external_worker_service_pb2 import TaskToRun
from ..gen.task_pb2 import TaskError
from ..gen.worker_service_pb2 import TaskFailure, TaskReport
from ..log_text import sanitize_text
from ..steps.current_task import CurrentTask, ObservedTask, running
from ..steps.engine import Engine
from ..steps.mode import Mode, block_on
from ..steps.run import Run
from ..steps.run_writer import REDIS_FULL, RedisFull
from ..task_info import time_of
from ..times import MAX_DELAY_SECONDS, now_ms
from ..transport.writer import excuses
from ..values import native_json
from .attempt_scope import AttemptScope
from .error_details import details_of
from .lease import Lease
from .prefetch import Permit

logger = logging.getLogger("taskmesh")

MAX_RESULT_BYTES = 16 * 1_048_576

#: One field of a TaskReport: `result`, `failure`, `suspended` or `handed_back`.
#: A batch can instead have `each`, with the outcomes of its members.
Outcome = dict[str, Any]
#: The server matches this exact text.
LEASE_EXPIRED = "the lease had run out"
#: Returns a task without recording an attempt. The server matches this exact text.
UNSTARTED = "unstarted"
#: The attribute of an exception that holds text to store before its traceback.
STACK_HEADER = "_taskmesh_stack_header"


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
        self.current = current_task_of(assigned)
        self.scope = AttemptScope(assigned)
        self.outcome: Outcome | None = None
        #: The call of a batch handler that it is a member of.
        self.batch: Attempt | None = None
        #: Set when the attempt finishes on this worker, and kept until the log confirms it.
        self.report: TaskReport | None = None
        #: Set by a runner that can stop the handler.
        self.interrupt: Callable[[], None] | None = None
        #: Set if `interrupt` takes effect later, and resolved then. The report waits for it.
        self.pending_abort: Future[None] | None = None
        self.chunks_streamed = self.chunks_sent = 0
        #: Set while the report waits for the chunks, which the mesh would ignore after it.
        self.chunk_wait: asyncio.TimerHandle | None = None
        self.timeout: asyncio.TimerHandle | None = None
        #: A prefetched task must not start from this time on, by the monotonic clock.
        self.start_limit = math.inf
        #: Set when the attempt is dispatched to a runner.
        self.permit: Permit | None = None
        #: A timeout in an ordered key, which is reported once the handler has returned.
        self.delayed_failure: Outcome | None = None
        self._deferrals = 0
        self.is_dispatched = self.is_stopped = False
        #: Reported to the mesh if the handler stops because the lease was lost.
        self.abort_reason = LEASE_EXPIRED
        self._lease, self._on_begin, self._on_finish = lease, on_begin, on_finish
        #: Makes `begin` and `withdraw` mutually exclusive.
        self._lock = threading.Lock()
        self._started_at_ms = 0
        #: By the monotonic clock.
        self._started_at = self._finished_at = 0.0

    def __str__(self) -> str:
        return describe(self.assigned)

    @property
    def members(self) -> Sequence[Attempt]:
        """The attempts that share its slot and its call of the handler."""
        return (self,)

    def is_released_by(self, member: Attempt) -> bool:
        """Records that the member no longer needs the slot, and returns whether none does."""
        return True

    @property
    def is_running(self) -> bool:
        return self.is_dispatched and self.report is None

    @property
    def has_started(self) -> bool:
        return self._started_at_ms != 0

    @property
    def elapsed_seconds(self) -> float:
        return (self._finished_at or time.monotonic()) - self._started_at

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
            if self.permit is not None and time.monotonic() >= self.permit.starts_until:
                self.finish({"handed_back": UNSTARTED})
                return False
            self.start_clock()
        if self.batch is None:
            self._on_begin(self)
        return True

    async def prepare_coroutine(self, task: Task[..., Any]) -> None:
        """Reads a resumed task's steps now, as nothing may be awaited after `begin`."""
        start_run(task, self.assigned, self.current)
        await self.current._worker_engine.load(Mode.ASYNC)

    async def run_coroutine(self, task: Task[..., Any]) -> Outcome:
        with self.scope.entered():
            try:
                async with task.app._coroutine_scope():
                    return {"result": await call_handler(task, self.current, Mode.ASYNC)}
            except KeyboardInterrupt, GeneratorExit:
                raise
            except BaseException as error:
                return outcome_of_run(self.scope, self.current, error)

    def run_function(self, task: Task[..., Any]) -> Outcome:
        return run_function(task, self.scope, self.current)

    def start_clock(self) -> None:
        self._started_at_ms, self._started_at = now_ms(), time.monotonic()

    def process_start_limit(self) -> float:
        """The time after which a pool process must not start the handler."""
        if self.assigned.prefetched or self.permit is None:
            return self.start_limit
        return self.permit.admit_to_process(self._deferrals, time.monotonic())

    def defer(self) -> None:
        """The runner had no permit, so the attempt waits to be dispatched again."""
        self.outcome = self.interrupt = None
        self.is_dispatched = False
        self._finished_at = 0.0
        self._deferrals += 1

    def finish(self, outcome: Outcome) -> None:
        if outcome.get("handed_back") == UNSTARTED:
            # A pool process checks the start limit again, after `begin`.
            self._started_at_ms = 0
        self._finished_at = time.monotonic()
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

    def failed_outside_handler(self, name: str, error: Exception | str, **options: Any) -> Outcome:
        with self.scope.entered(self._started_at_ms):
            return logged_failure(self.scope, name, error, **options)

    def trace_killed_process(self) -> None:
        """Replaces the span that was lost with the handler's process."""
        if self.has_started:
            with self.scope.entered(self._started_at_ms):
                pass

    def create_report(self, **outcome: Any) -> TaskReport:
        """Sets `report`."""
        # Use the monotonic duration, in case the wall clock changed during the attempt.
        duration_ms = round(self.elapsed_seconds * 1000)
        self.report = TaskReport(
            task_id=self.assigned.task_id,
            fence=self.assigned.fence,
            started_at_ms=self._started_at_ms,
            finished_at_ms=self._started_at_ms + duration_ms if self.has_started else now_ms(),
            chunk_count=self.chunks_streamed or None,
            **outcome,
        )
        return self.report


def current_task_of(assigned: TaskToRun) -> ObservedTask:
    return ObservedTask(
        id=assigned.task_id,
        name=assigned.type,
        queue=assigned.queue,
        attempt=assigned.attempt,
        fence=assigned.fence,
        traceparent=assigned.traceparent,
        tracestate=assigned.tracestate,
        concurrency_key=assigned.concurrency_key or None,
        max_attempts=assigned.max_attempts,
        priority=assigned.priority,
        metadata=dict(assigned.metadata) if assigned.metadata else {},
        after=tuple(assigned.after) if assigned.after else (),
        deadline_at=time_of(assigned.deadline_at_ms) if assigned.deadline_at_ms else None,
        created_at=time_of(assigned.created_at_ms),
    )


def describe(assigned: TaskToRun) -> str:
    return f"{assigned.type} {assigned.task_id}, attempt {assigned.attempt}"


def combined(outcomes: Sequence[Outcome]) -> Outcome:
    """The outcome of an attempt whose members have these."""
    return outcomes[0] if len(outcomes) == 1 else {"each": outcomes}


def run_function(
    task: Task[..., Any],
    scope: AttemptScope,
    current: ObservedTask,
    on_start: Callable[[], object] = bool,
) -> Outcome:
    """The context variables that the handler sets do not reach the thread's next attempt."""
    start_run(task, scope.assigned, current)

    def run() -> Outcome:
        with scope.entered():
            try:
                with task.app._function_scope():
                    block_on(current._worker_engine.load(Mode.BLOCKING))
                    return {
                        "result": block_on(call_handler(task, current, Mode.BLOCKING, on_start))
                    }
            except BaseException as error:
                return outcome_of_run(scope, current, error)

    return task.app._function_context().run(run)


async def call_handler(
    task: Task[..., Any], current: CurrentTask, mode: Mode, on_start: Callable[[], object] = bool
) -> str:
    """Runs the middleware and the handler.

    :param on_start: follows the middleware, which may have set the user for a crash report
    """
    handler = partial(task._acall if mode is Mode.ASYNC else task._call, current)
    with handling(task, current):
        on_start()
        return result_of(task, await current._worker_engine.call(handler, mode))


@contextmanager
def handling(task: Task[..., Any], current: CurrentTask) -> Iterator[None]:
    """Encloses the handler in the middleware, which sees the error that decides the outcome."""
    with current._worker_engine.writer, running(current), task.app._worker_chain.around(current):
        try:
            yield
        except BaseExceptionGroup as group:
            if group.subgroup(NonRetryableError):
                raise NonRetryableError(message_of(group)) from group
            raise
        finally:
            if current._timeout is not None:
                raise current._timeout


def notify_middleware(app: App, members: Sequence[Attempt], error: Exception) -> None:
    """Raises the error in the worker's own middleware, because the pool process has died."""

    def notify() -> None:
        for assigned in (one.assigned for one in members):
            current = current_task_of(assigned)
            start_run(app._handler(assigned.type), assigned, current)
            current._worker_engine.run.is_halted = True
            with suppress(type(error)), running(current), app._worker_chain.around(current):
                raise error.with_traceback(None)

    threading.Thread(target=notify, name="taskmesh-middleware", daemon=True).start()


def start_run(task: Task[..., Any], assigned: TaskToRun, current: ObservedTask) -> None:
    run = Run(
        task.app.connection, assigned, current.is_attempt_cancelled, lambda: current.is_draining()
    )
    current._engine = Engine(run, task.app._result_type, task._step_defaults, task.retry_on)
    current._engine.is_in_batch = task._batch is not None
    current._retry_on, current._may_reset_attempts = task.retry_on, task._resets_attempts


def outcome_of_run(scope: AttemptScope, current: ObservedTask, error: BaseException) -> Outcome:
    run = current._worker_engine.run
    if run.suspension is not None:
        if current._resets_attempts:
            run.suspension.resets_attempts = True
        return {"suspended": run.suspension}
    is_stopped = isinstance(error, SoftTimeoutError) or current._is_cancelled
    if is_stopped and current._has_waited_for_memory:
        return {"handed_back": REDIS_FULL}
    if isinstance(run.error, RedisFull) or excuses(run.assigned.type, error):
        logger.warning("Redis is full, so task %s returns to its queue", run.assigned.task_id)
        return {"handed_back": REDIS_FULL}
    if run.is_superseded:
        return {"handed_back": LEASE_EXPIRED}
    # Middleware may have replaced the error, but the mesh recognizes a stop by its name.
    error = run.error if isinstance(run.error, TaskStoppedError) else error
    outcome = outcome_of(error)
    if current._worker_engine.ends_task(error) or not is_retryable(error, current._retry_on):
        outcome["failure"].retryable = False
    if current._resets_attempts:
        outcome["failure"].resets_attempts = True
    if not current.saw_cancellation and current._timeout is None:
        log_failure(scope, outcome["failure"], error)
    return outcome


def log_failure(scope: AttemptScope, failed: TaskFailure, error: BaseException | None) -> None:
    """Error trackers alert on level ERROR, so it is reserved for tasks that become dead."""
    scope.fail(failed.error.name, failed.error.message if error is None else error)
    assigned = scope.assigned
    attempt = 1 if failed.resets_attempts else assigned.attempt
    is_final = not failed.retryable or attempt >= assigned.max_attempts
    # The timeout can expire while the handler's own error is being logged.
    is_error = is_final and not scope.has_logged_error
    scope.has_logged_error |= is_final
    # A broken log handler must not prevent the report.
    with suppress(Exception):
        logger.log(
            logging.ERROR if is_error else logging.WARNING,
            "%s failed: %s: %s",
            describe(assigned),
            failed.error.name,
            failed.error.message,
            exc_info=error,
            extra={"task_id": assigned.task_id, "task_type": assigned.type},
        )


def logged_failure(
    scope: AttemptScope, name: str, error: Exception | str, **options: Any
) -> Outcome:
    failed = failure(name, str(error), **options)
    log_failure(scope, failed, error if isinstance(error, Exception) else None)
    return {"failure": failed}


def result_of(task: Task[..., Any], value: Any) -> str:
    try:
        text = native_json(value) or task._result_json(value)
        size = len(text.encode())
    except (TypeError, ValueError, RecursionError) as error:
        raise UnusableResult(f"the handler's result is not JSON-serializable: {error}") from None
    if size > MAX_RESULT_BYTES:
        raise UnusableResult(
            f"the handler's result is {size} bytes of JSON; the limit is 16 MiB: "
            "store it elsewhere and use a reference"
        )
    return text


def outcome_of(error: BaseException) -> Outcome:
    if isinstance(error, asyncio.CancelledError):
        return {"failure": failure("CancelledError", "the handler cancelled itself")}
    if isinstance(error, SystemExit):
        message = f"the handler called sys.exit({error.code})"
        original, error = error, RuntimeError(message).with_traceback(error.__traceback__)
        vars(error).update(vars(original))
    try:
        return {"failure": failure_of(error)}
    except Exception:
        # Formatting an exception runs application code, which can fail too.
        return {"failure": failure(type(error).__name__, "the exception cannot be formatted")}


def failure_of(error: BaseException) -> TaskFailure:
    # Omit this package's frames, which do not help the reader of the traceback.
    frame = error.__traceback__
    while frame is not None and is_sdk_frame(frame.tb_frame):
        frame = frame.tb_next
    lines = traceback.format_exception(type(error), error, frame)
    message = "".join(traceback.format_exception_only(error)).partition(": ")[2].strip()
    header = vars(error).get(STACK_HEADER, "")
    failed = failure(
        type(error).__name__,
        message_of(error) if isinstance(error, BaseExceptionGroup) else message,
        stack=header + "".join(lines)[len(header) - 8_192 :],
        retryable=not isinstance(error, NonRetryableError),
    )
    if (details := details_of(error)) is not None:
        failed.error.details.CopyFrom(details)
    if delays := [one.seconds for one in leaves_of(error) if isinstance(one, RetryAfterError)]:
        failed.retry_after_ms = round(1000 * min(max(0, *delays), MAX_DELAY_SECONDS))
    return failed


def is_sdk_frame(frame: FrameType) -> bool:
    """Whether it belongs to this package, apart from the framework integrations."""
    module = str(frame.f_globals.get("__name__"))
    is_integration = module.startswith(("taskmesh.celery.", "taskmesh.django."))
    return module.startswith("taskmesh.") and not is_integration


def failure(name: str, message: str, *, stack: str = "", **options: bool) -> TaskFailure:
    details = TaskError(
        name=name[:128], message=sanitize_text(message, 4_096), stack=sanitize_text(stack, 8_192)
    )
    return TaskFailure(error=details, **{"retryable": True, **options})
