"""Lets a write name the running attempt that makes it, and wait while a full Redis rejects it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, ClassVar, TypeVar

from ..errors import UnavailableError

T = TypeVar("T")

RETRY_SECONDS = 1.0


class Writer:
    """A running attempt."""

    #: Covers the threads that a task starts, in a process that runs one task at a time.
    of_process: ClassVar[Writer | None] = None

    def __init__(self, task_id: str, fence: int) -> None:
        self.task_id, self.fence = task_id, fence
        #: The writes of a connection share a pause, so that they resume in order.
        self.pauses: dict[asyncio.AbstractEventLoop, asyncio.Task[None]] = {}

    def before_wait(self, is_child: bool) -> None:
        """Called in the background loop. It can raise an error to end the attempt instead."""


current_writer: ContextVar[Writer | None] = ContextVar("taskmesh_writer", default=None)


@contextmanager
def writing_as(writer: Writer | None) -> Iterator[None]:
    token = current_writer.set(writer)
    try:
        yield
    finally:
        current_writer.reset(token)


def active_writer() -> Writer | None:
    return current_writer.get() or Writer.of_process


def name_writer(request: Any) -> None:
    if writer := active_writer():
        request.writer.task_id, request.writer.fence = writer.task_id, writer.fence


def is_reserve_exhausted(outcome: object) -> bool:
    return isinstance(outcome, UnavailableError) and outcome.field == "writer"


async def until_admitted(send: Callable[[], Awaitable[T]], is_child: bool = False) -> T:
    """The mesh rejects the write with another error once the attempt has ended."""
    if (writer := active_writer()) is None:
        return await send()
    loop = asyncio.get_running_loop()
    while True:
        if pause := writer.pauses.get(loop):
            writer.before_wait(is_child)
            await asyncio.shield(pause)
        try:
            return await send()
        except UnavailableError as error:
            if not is_reserve_exhausted(error):
                raise
        if loop not in writer.pauses:
            pause = writer.pauses[loop] = loop.create_task(asyncio.sleep(RETRY_SECONDS))
            pause.add_done_callback(lambda _: writer.pauses.pop(loop))
