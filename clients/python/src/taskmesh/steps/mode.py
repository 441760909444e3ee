"""Lets one coroutine implement both the blocking and the asyncio variant of a call."""

import asyncio
import math
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from enum import Enum, auto
from typing import Any, cast

from ..transport.green_threads import Alarm

POLL_SECONDS = 0.005


class Mode(Enum):
    #: Every `await` blocks the thread instead of yielding, so no event loop is needed.
    BLOCKING = auto()
    ASYNC = auto()

    async def until(self, condition: Callable[[], object], seconds: float = math.inf) -> None:
        """Polls, for conditions that any thread can change and that rarely need a wait."""
        deadline = time.monotonic() + seconds
        while not condition() and time.monotonic() < deadline:
            if self is Mode.BLOCKING:
                time.sleep(POLL_SECONDS)  # noqa: ASYNC251
            else:
                await asyncio.sleep(POLL_SECONDS)


class Signal:
    """Wakes its creator once. Any thread can set it."""

    def __init__(self, mode: Mode) -> None:
        self._alarm = Alarm() if mode is Mode.BLOCKING else None
        self._future = None if self._alarm else asyncio.get_running_loop().create_future()

    @property
    def is_cancelled(self) -> bool:
        return self._future is not None and self._future.cancelled()

    def set(self) -> None:
        if self._alarm:
            self._alarm.ring()
        elif self._future and self._future.get_loop() is not asyncio._get_running_loop():
            with suppress(RuntimeError):  # The application has closed its loop.
                self._future.get_loop().call_soon_threadsafe(self.set)
        elif self._future and not self._future.done():
            self._future.set_result(None)

    async def wait(self) -> None:
        if self._future:
            await self._future
        # Without a timeout, an otherwise idle gevent hub would report a deadlock.
        while self._alarm and not self._alarm.event.wait(timeout=60):
            pass


def block_on[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine whose mode is BLOCKING."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast(T, stop.value)
    except RuntimeError as error:
        # Python replaces this error of a step when it passes through a coroutine.
        if error.__cause__ and error.args == ("coroutine raised StopIteration",):
            raise error.__cause__ from None
        raise
    raise AssertionError("a blocking call has yielded")
