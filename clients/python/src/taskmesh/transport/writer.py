"""Lets a write name the running attempt that makes it, and wait for as long as that attempt lives.

Any attempt waits for a full Redis. A workflow also waits out an outage, so that it never compensates
for one. Other callers get one try here, and only the deadline of `Mesh.call`.
"""

import asyncio
import logging
import time
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any, ClassVar

from ..errors import TaskmeshError, UnavailableError, is_temporary, sources_of

logger = logging.getLogger("taskmesh")

RETRY_SECONDS = 1.0
OUTAGE_RETRY_SECONDS = 0.2
#: For how long new attempts of a type are untracked, after one has written outside its context.
UNTRACKED_SECONDS = 60.0


class Writer:
    """A running attempt."""

    #: Set if the process only runs tasks, so that all its attempts are untracked.
    is_process_dedicated: ClassVar[bool] = False

    def __init__(self, task_id: str, fence: int) -> None:
        self.task_id, self.fence = task_id, fence
        #: The writes of a connection share a pause, so that they resume in order.
        self.pauses: dict[asyncio.AbstractEventLoop, asyncio.Task[None]] = {}
        self.has_waited = self.has_finished = False
        #: If so, its calls wait out an outage.
        self.is_workflow = False

    def start(self, task_type: str = "") -> None:
        if Writer.is_process_dedicated or (
            _untracked_until and time.monotonic() < _untracked_until.get(task_type, 0)
        ):
            _untracked[self] = None

    def finish(self) -> None:
        self.has_finished = True
        _untracked.pop(self, None)

    def is_stopped(self) -> bool:
        """Whether nothing needs the response to the current call any more."""
        return self.has_finished

    def before_wait(self, is_child: bool) -> None:
        """Called for the attempt's own write. It can raise an error to end the attempt instead."""

    def on_wait(self) -> None:
        """Called in the background loop, for any write that the attempt may be waiting for."""
        if not self.has_waited:
            logger.warning("Redis is full, so task %s waits for memory", self.task_id)
        self.has_waited = True


#: None in a producer's code. Unset if the context is unknown, as in a thread that a task starts.
current_writer: ContextVar[Writer | None] = ContextVar("taskmesh_writer")
#: The running attempts that a write from an unknown context may name, oldest first.
_untracked: dict[Writer, None] = {}
#: By task type, on the monotonic clock.
_untracked_until: dict[str, float] = {}
#: The errors that this process's writes have raised because Redis is full.
_rejections: weakref.WeakSet[UnavailableError] = weakref.WeakSet()


@contextmanager
def writing_as(writer: Writer | None) -> Iterator[None]:
    token = current_writer.set(writer)
    try:
        yield
    finally:
        current_writer.reset(token)


def _is_context_unknown() -> bool:
    """A background task keeps the context of the attempt that started it, and may serve others."""
    writer = current_writer.get(True)
    return writer.has_finished if isinstance(writer, Writer) else writer is not None


def active_writer() -> Writer | None:
    if _untracked and _is_context_unknown():
        # The copy is atomic, whereas another thread could interrupt an iteration.
        return next(iter(_untracked.copy()), None)
    return current_writer.get(None)


def name_writer(request: Any) -> None:
    if writer := active_writer():
        request.writer.task_id, request.writer.fence = writer.task_id, writer.fence


def is_reserve_exhausted(outcome: object) -> bool:
    return isinstance(outcome, UnavailableError) and outcome.field == "writer"


def is_redis_full(error: TaskmeshError) -> bool:
    return error.code == "overloaded" and "maxmemory" in str(error)


def excuses(task_type: str, error: BaseException) -> bool:
    """Whether an attempt has failed because its write was taken for a producer's, in which case
    the caller must hand it back. Its type is then untracked, so that the backlog drains."""
    sources = sources_of(error, follows_context=True)
    if not any(isinstance(one, UnavailableError) and one in _rejections for one in sources):
        return False
    now = time.monotonic()
    for name, until in _untracked_until.copy().items():
        if until < now:
            _untracked_until.pop(name, None)
    _untracked_until[task_type] = now + UNTRACKED_SECONDS
    return True


def waits_out_outages() -> bool:
    writer = current_writer.get(None)
    return writer is not None and writer.is_workflow and not writer.has_finished


async def until_available[T](call: Callable[[], Awaitable[T]]) -> T:
    """For a call that adds no data."""
    while True:
        try:
            return await call()
        except TaskmeshError as error:
            if not await _waits_out(error, is_idempotent=True):
                raise


async def until_admitted[T](
    send: Callable[[bool], Awaitable[T]], is_child: bool = False, is_idempotent: bool = True
) -> T:
    """:param send: learns whether an earlier try may have been applied. It must call `name_writer`,
    so that the mesh rejects the write once its attempt has ended
    """
    writer, is_guess = active_writer(), _is_context_unknown()
    ended: list[Writer | None] = []
    is_repeat = False
    while True:
        with writing_as(writer) if writer else nullcontext():
            if writer and writer.pauses:
                await _join_pause(writer, is_child, is_guess)
            try:
                return await send(is_repeat)
            except TaskmeshError as error:
                if writer and is_reserve_exhausted(error):
                    _start_pause(writer)
                elif isinstance(error, UnavailableError) and is_redis_full(error):
                    ended.append(writer)
                    writer = next((one for one in _untracked.copy() if one not in ended), None)
                    if writer is None or not is_guess:
                        _rejections.add(error)
                        raise
                elif await _waits_out(error, is_idempotent):
                    is_repeat = True
                else:
                    raise


async def _waits_out(error: TaskmeshError, is_idempotent: bool) -> bool:
    """Pauses and returns True if a workflow must repeat the call."""
    is_full = is_reserve_exhausted(error) or is_redis_full(error)
    if is_full or not is_temporary(error) or error.code == "not_upgraded":
        return False
    if error.code == "outcome_unknown" and not is_idempotent:
        return False
    writer = current_writer.get(None)
    if writer is None or not waits_out_outages() or writer.is_stopped():
        return False
    await asyncio.sleep(max(OUTAGE_RETRY_SECONDS, error.retry_after or 0))
    return True


def _start_pause(writer: Writer) -> None:
    loop = asyncio.get_running_loop()
    if loop not in writer.pauses:
        pause = writer.pauses[loop] = loop.create_task(asyncio.sleep(RETRY_SECONDS))
        pause.add_done_callback(lambda _: writer.pauses.pop(loop))


async def _join_pause(writer: Writer, is_child: bool, is_guess: bool) -> None:
    if pause := writer.pauses.get(asyncio.get_running_loop()):
        if not is_guess:
            writer.before_wait(is_child)
        for one in _untracked.copy() if is_guess else [writer]:
            one.on_wait()
        await asyncio.shield(pause)
