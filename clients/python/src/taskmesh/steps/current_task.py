"""The current task's context."""

import inspect
import json
import os
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import Any, NoReturn, cast, overload
from uuid import uuid4

from ..chunks import GAP, SHARED_STEP, SplitCharacters, chunk_of, with_step
from ..errors import InvalidEventError, NonRetryableError, is_retryable
from ..gen.task_family_pb2 import TASK_RELATION_DEPENDENCIES, ListTaskResultsRequest
from ..gen.task_log_pb2 import TaskLogLine
from ..gen.workflow_pb2 import CALL_STATUS_TIMED_OUT
from ..listing import Listing
from ..log_text import MAX_CHARACTERS, sanitize_text
from ..progress import Progress, ignored_warning, progress_of
from ..times import AWARE_DATETIME, Duration, epoch_ms
from ..transport.connection import Connection
from ..transport.writer import current_writer
from ..values import Match, MismatchError, restore
from .child_waits import ChildrenWait, Results
from .each import Each, items_by_key
from .engine import Engine
from .family import Children, TaskResult
from .mode import Mode, block_on
from .names import Arguments, require_name
from .scope import Scope, current_branch, current_scope, is_step_aborted, setting
from .step import StepCall
from .step_options import Step, step_of, wait_ms
from .waits import EventWait, Now, Patch, Sleep

#: The limit on unsent lines, which is the mesh's limit per batch. The oldest are dropped.
MAX_LINES = 1_000


@dataclass
class CurrentTask:
    """The running task. Each blocking method has an asyncio variant with the prefix `a`.

    Waiting suspends the task, which frees its slot and uses no attempt. The handler then runs
    again from the top, and recorded steps and waits return immediately.
    """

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
    #: Inside a step, it is also true after the step's timeout.
    is_cancelled: bool = False
    percent: float | None = None
    lines: deque[TaskLogLine] = field(default_factory=lambda: deque(maxlen=MAX_LINES), repr=False)
    #: W3C tracestate that accompanies `traceparent`.
    tracestate: str = ""
    concurrency_key: str | None = None
    max_attempts: int = 1
    priority: int = 5
    metadata: Mapping[str, str] = field(default_factory=dict)
    #: IDs of the task's dependencies.
    after: tuple[str, ...] = ()
    deadline_at: datetime | None = None
    #: When the task was submitted.
    created_at: datetime = field(default_factory=lambda: datetime.now(UTC))

    def __post_init__(self) -> None:
        self._engine: Engine | None = None
        #: The latest progress, until the worker takes it.
        self._unsent_progress: deque[Progress] = deque(maxlen=1)
        self._has_warned_of_progress = False
        #: Receives each streamed chunk, in the handler's thread.
        self._on_chunk: Callable[[bytes], object] = bool
        #: For each step that has streamed, its latest try. It is None outside steps.
        self._stream_writers: dict[str, Scope | None] = {}
        self._characters = SplitCharacters()
        #: Set once the worker has reported that the attempt timed out.
        self._timeout: TimeoutError | None = None
        #: Reported by the pool process that runs the task.
        self._has_process_waited = self._has_process_reset_attempts = False
        self._child_awaited_by_process = ""
        self._may_reset_attempts = False
        self._retry_on: tuple[type[BaseException], ...] | None = None

    def __getstate__(self) -> dict[str, Any]:
        local = {"_engine": None, "is_draining": bool, "_on_chunk": bool}
        return {**vars(self), **local, "_stream_writers": {}}

    @property
    def data(self) -> Any:
        """The task's data, as plain JSON."""
        return self._engine and json.loads(self._engine.run.assigned.data or "null")

    @property
    def is_last_attempt(self) -> bool:
        """Whether any failure now makes the task dead. A NonRetryableError always does.

        Inside a step, it is true in the step's last try.
        """
        scope = current_scope.get()
        if self._engine and scope and scope.is_nested and scope.run is self._engine.run:
            return scope.is_last_try
        attempt = 1 if self._resets_attempts else self.attempt
        return attempt >= self.max_attempts

    @property
    def idempotency_key(self) -> str:
        """The key that the running step or undo passes to an external service.

        It is the same in every try, also after a crash or a deploy. It changes in a loop's next
        iteration, after an undo, and after a retry from a step.
        """
        if (scope := current_scope.get()) is None or scope.key is None:
            raise NonRetryableError(
                "idempotency_key belongs to a step; read it inside the step's function or undo, "
                "and not in the arguments of ctx.step"
            )
        return scope.key()

    def will_retry(self, error: BaseException) -> bool:
        """Whether another attempt follows if the handler raises this error."""
        if self._engine and self._engine.ends_task(error):
            return False
        return not self.is_last_attempt and is_retryable(error, self._retry_on)

    def progress(self, percent: Any) -> None:
        """Reports progress: a percentage from 0 to 100, or any JSON value of at most 8 KiB.

        An invalid value is ignored, with a warning in the task's log.
        """
        try:
            progress = progress_of(percent)
        except (TypeError, ValueError) as error:
            if not self._has_warned_of_progress:
                self._has_warned_of_progress = True
                message = sanitize_text(ignored_warning(error), MAX_CHARACTERS)
                now_ms = time.time_ns() // 1_000_000
                self.lines.append(
                    TaskLogLine(at_ms=now_ms, attempt=self.attempt, level="warn", message=message)
                )
            return
        self.percent = progress.percent
        if not (self._engine and self._engine.is_replaying):
            self._unsent_progress.append(progress)

    def stream(self, chunk: Any) -> None:
        """Adds a JSON value of at most 64 KiB to the task's live output. It does not wait.

        A workflow's replay does not add it again.

        :raises ValueError: if the value is not JSON, or is too large
        """
        if self._engine is None:
            self._on_chunk(chunk_of(chunk))
            return
        if self._engine.is_replaying:
            return
        run = self._engine.run
        context = run.caller_scope()
        with run.lock:
            run.tries.on_mixed_retry = partial(self._on_chunk, GAP)
            is_replaced = run.tries.is_replaced(context)
            owner = None if is_replaced else run.tries.owner_of(context)
        if not is_replaced:
            self._on_chunk(self._encode_chunk(chunk, owner, run.assigned.resumed))
        elif context.owner is not current_branch():
            # A listener may be reporting on another try.
            self._on_chunk(GAP)

    def _encode_chunk(self, chunk: Any, owner: Scope | None, is_resumed: bool) -> bytes:
        step = SHARED_STEP if owner is None else owner.stream_step
        step_try = owner if owner and owner.is_nested else None
        encoded, writers = self._characters.encode(chunk, step), self._stream_writers
        is_first = step not in writers
        restarted = is_resumed and owner is not None if is_first else writers[step] is not step_try
        writers[step] = step_try
        return with_step(encoded, step, restarted)

    @property
    def _has_waited_for_memory(self) -> bool:
        """If so, a timeout hands the task back."""
        return self._engine.writer.has_waited if self._engine else self._has_process_waited

    @property
    def _resets_attempts(self) -> bool:
        """Whether this run counts as attempt 1."""
        if self._engine is None:
            return self._has_process_reset_attempts
        return self._may_reset_attempts and self._engine.journal.has_progressed

    @property
    def _awaited_child(self) -> str:
        return self._engine.awaited_child if self._engine else self._child_awaited_by_process

    def _take_progress(self) -> Progress | None:
        return self._unsent_progress.pop() if self._unsent_progress else None

    def step[**P, T](
        self, name: str | Step, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Calls the function and commits its result. Later runs get that result without a call.

        Every run gets a copy of the result, with the same types.
        A step that is interrupted before its commit runs again.

        :param name: a `Step` adds a timeout, retries or an undo
        """
        call = partial(function, *args, **kwargs)
        return cast(T, block_on(self._step(name, call, Mode.BLOCKING)))

    @overload
    async def astep[**P, T](
        self,
        name: str | Step,
        function: Callable[P, Awaitable[T]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T: ...
    @overload
    async def astep[**P, T](
        self, name: str | Step, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    async def astep(self, name: str | Step, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await self._step(name, partial(function, *args, **kwargs), Mode.ASYNC)

    async def _step(self, name: str | Step, call: partial[Any], mode: Mode) -> Any:
        require_name((step := step_of(name)).name)
        if self._engine is None:
            with setting(current_scope, Scope(self, key=partial(str, uuid4()))):
                return await _result_of(call(), mode)
        arguments = Arguments(call.args, call.keywords)
        with running(self):
            return await StepCall.call(self._engine.replay, step, call, arguments, mode)

    def each[D, T](
        self,
        name: str,
        items: Iterable[D],
        function: Callable[[D], T],
        *,
        key: Callable[[D], str | int],
        concurrency: int = 1,
    ) -> list[T]:
        """Calls the function for every item, and returns the results in order.

        An item's steps and waits are named after its key, so the list may change between runs.
        Every item runs, even if one fails. The error of the first failed item is then raised.

        :param concurrency: above 1, the items run in threads
        """
        return block_on(self._each(name, items, function, key, concurrency, Mode.BLOCKING))

    async def aeach[D, T](
        self,
        name: str,
        items: Iterable[D],
        function: Callable[[D], Awaitable[T]],
        *,
        key: Callable[[D], str | int],
        concurrency: int = 1,
    ) -> list[T]:
        return await self._each(name, items, function, key, concurrency, Mode.ASYNC)

    async def _each(
        self, name: str, items: Any, function: Any, key: Any, concurrency: int, mode: Mode
    ) -> list[Any]:
        require_name(name)
        keyed = items_by_key(items, key, concurrency)
        if (engine := self._engine) is None:
            return [await _result_of(function(item), mode) for item in keyed.values()]
        with engine.run.lock:
            each = Each(engine.replay, engine.parts.scheduler, name, mode)
        return await each.run_all(keyed, function, concurrency)

    def now(self) -> datetime:
        """Reads the clock, in UTC. Every replay gets the same time."""
        return block_on(self._now(Mode.BLOCKING))

    async def anow(self) -> datetime:
        return await self._now(Mode.ASYNC)

    async def _now(self, mode: Mode) -> datetime:
        return await Now.read(self._engine.replay, mode) if self._engine else datetime.now(UTC)

    def patched(self, name: str) -> bool:
        """Marks code that a deploy has added to a workflow.

        It is false where the task has already passed this point, and otherwise true. Each call
        returns the same value in every replay.
        """
        if self._engine is None:
            return True
        if not self._engine.is_workflow:
            raise NonRetryableError("patched requires a task that is declared with @app.workflow")
        return Patch.applies(self._engine.replay, require_name(name))

    def sleep(self, name: str, duration: Duration) -> None:
        """Suspends the task. The first run fixes the wake time."""
        block_on(self._sleep(name, Mode.BLOCKING, wait_ms("duration", duration), None))

    async def asleep(self, name: str, duration: Duration) -> None:
        await self._sleep(name, Mode.ASYNC, wait_ms("duration", duration), None)

    def sleep_until(self, name: str, time: datetime) -> None:
        """Suspends the task until this time. Call it even if the time has passed."""
        block_on(self._sleep(name, Mode.BLOCKING, None, _wake_time_ms(time)))

    async def asleep_until(self, name: str, time: datetime) -> None:
        await self._sleep(name, Mode.ASYNC, None, _wake_time_ms(time))

    async def _sleep(self, name: str, mode: Mode, delay_ms: int | None, at_ms: int | None) -> None:
        if (engine := self._engine) is not None:
            with engine.run.lock:
                sleep = Sleep(engine.replay, require_name(name), mode, delay_ms, at_ms)
            await sleep.outcome()

    @overload
    def wait_for_event[T](self, name: str, timeout: None = None, *, type: type[T]) -> T: ...
    @overload
    def wait_for_event[T](
        self, name: str, timeout: Duration | None, *, type: type[T]
    ) -> T | None: ...
    @overload
    def wait_for_event[D, T](
        self, name: str, timeout: Duration | None, default: D, *, type: type[T]
    ) -> T | D: ...
    @overload
    def wait_for_event(
        self, name: str, timeout: Duration | None = None, default: Any = None, *, type: Any = Any
    ) -> Any: ...
    def wait_for_event(
        self, name: str, timeout: Duration | None = None, default: Any = None, *, type: Any = Any
    ) -> Any:
        """Suspends the task until `Handle.send_event` delivers a value, and returns it.

        :param default: returned after `timeout`, also in later runs
        :param type: an annotation that validates and restores the value
        :raises InvalidEventError: if the value does not match `type`
        """
        return block_on(self._wait_for_event(name, timeout, default, type, Mode.BLOCKING))

    @overload
    async def await_for_event[T](self, name: str, timeout: None = None, *, type: type[T]) -> T: ...
    @overload
    async def await_for_event[T](
        self, name: str, timeout: Duration | None, *, type: type[T]
    ) -> T | None: ...
    @overload
    async def await_for_event[D, T](
        self, name: str, timeout: Duration | None, default: D, *, type: type[T]
    ) -> T | D: ...
    @overload
    async def await_for_event(
        self, name: str, timeout: Duration | None = None, default: Any = None, *, type: Any = Any
    ) -> Any: ...
    async def await_for_event(
        self, name: str, timeout: Duration | None = None, default: Any = None, *, type: Any = Any
    ) -> Any:
        return await self._wait_for_event(name, timeout, default, type, Mode.ASYNC)

    async def _wait_for_event(
        self, name: str, timeout: Duration | None, default: Any, annotation: Any, mode: Mode
    ) -> Any:
        engine, ms = self._worker_engine, None if timeout is None else wait_ms("timeout", timeout)
        with engine.run.lock:
            wait = EventWait(engine.replay, require_name(name), mode, ms)
        if (record := await wait.outcome()).status == CALL_STATUS_TIMED_OUT:
            return default
        value = json.loads(record.value or "null")
        try:
            return restore(value, annotation, "value", Match.VALID)
        except MismatchError as error:
            raise InvalidEventError(
                f"event {name!r} does not match its type: {error}. An event cannot be replaced; "
                "catch InvalidEventError, then use its value or wait for another event",
                value,
            ) from None

    def wait_for_children(self, *, descendants: bool = False, fail_fast: bool = False) -> Children:
        """Suspends the task until every task that it has submitted has finished.

        :param descendants: also wait for, count and list the children of children, at any depth
        :param fail_fast: return as soon as a child is dead or cancelled. If others are unfinished,
            `results` lists only the failed ones. It cannot be combined with `descendants`
        """
        return block_on(self._wait_for_children(descendants, fail_fast, Mode.BLOCKING))

    async def await_for_children(
        self, *, descendants: bool = False, fail_fast: bool = False
    ) -> Children:
        return await self._wait_for_children(descendants, fail_fast, Mode.ASYNC)

    async def _wait_for_children(self, descendants: bool, fail_fast: bool, mode: Mode) -> Children:
        if descendants and fail_fast:
            raise NonRetryableError("fail_fast cannot be combined with descendants: omit one")
        engine = self._worker_engine
        with engine.run.lock:
            wait = ChildrenWait(engine.replay, engine.parts.family, descendants, fail_fast, mode)
        return await wait.children(engine.result_types)

    def snooze(self, duration: Duration) -> NoReturn:
        """Runs the handler again after a delay, without using an attempt."""
        self._worker_engine.snooze(wait_ms("duration", duration))

    async def asnooze(self, duration: Duration) -> NoReturn:
        self.snooze(duration)

    def results(self) -> list[TaskResult]:
        """The outcomes of the tasks in `after`, in order."""
        return list(self.iter_results()) if self.after else []

    async def aresults(self) -> list[TaskResult]:
        return [result async for result in self.iter_results()] if self.after else []

    def iter_results(self) -> Listing[TaskResult]:
        """Like `results`, but holds one page in memory. Supports `for` and `async for`."""
        engine = self._worker_engine
        request = ListTaskResultsRequest(relation=TASK_RELATION_DEPENDENCIES)
        results = Results(engine.parts.replay, request, engine.result_types, {})
        return Listing(results, results.page)

    @property
    def _worker_engine(self) -> Engine:
        if self._engine is None:
            raise RuntimeError(
                "this call needs a task that a worker runs; in a test, use taskmesh.testing"
            )
        return self._engine


async def _result_of(returned: Any, mode: Mode) -> Any:
    return await returned if mode is Mode.ASYNC and inspect.isawaitable(returned) else returned


def _wake_time_ms(time: datetime) -> int:
    try:
        return epoch_ms(time)
    except AttributeError, ValueError:
        raise NonRetryableError(f"time must be {AWARE_DATETIME}, not {time!r}") from None


class ObservedTask(CurrentTask):
    """Records whether the handler learned of its cancellation, and so may have returned early."""

    saw_cancellation = False
    #: Whether the worker is shutting down.
    is_draining: Callable[[], bool] = staticmethod(bool)

    def is_attempt_cancelled(self) -> bool:
        is_cancelled = self._is_cancelled
        self.saw_cancellation |= is_cancelled
        return is_cancelled

    @property
    def is_cancelled(self) -> bool:
        return self.is_attempt_cancelled() or is_step_aborted()

    @is_cancelled.setter
    def is_cancelled(self, value: bool) -> None:
        self._is_cancelled = value


_current: ContextVar[CurrentTask] = ContextVar("taskmesh_task")


@contextmanager
def running(task: CurrentTask) -> Iterator[None]:
    """Makes `task` the current task for everything that the handler calls, starts and awaits."""
    writer = task._engine.writer if task._engine else current_writer.get(None)
    with setting(_current, task), setting(current_writer, writer):
        yield


def current_task() -> CurrentTask:
    """Returns the running task, or a placeholder outside a worker, such as in a unit test."""
    return _current.get(None) or CurrentTask()


def running_task() -> CurrentTask | None:
    return _current.get(None)


def parent_engine(connection: Connection) -> Engine | None:
    """That of the running task, if submissions through this connection are its children."""
    engine = task._engine if (task := _current.get(None)) else None
    # Forked processes would derive the same child IDs, and the mesh would deduplicate them.
    if engine is None or engine.is_in_batch or engine.run.pid != os.getpid():
        return None
    return None if engine.run.connection.seeds.isdisjoint(connection.seeds) else engine
