"""Lets one coroutine implement both the blocking and the asyncio variant of a call."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from enum import Enum, auto
from typing import Any, TypeVar, cast

from ..transport.background import BackgroundLoop
from .run import Run

T = TypeVar("T")


class Mode(Enum):
    #: Every `await` blocks the thread instead of yielding, so no event loop is needed.
    BLOCKING = auto()
    ASYNC = auto()

    async def call(self, run: Run | BackgroundLoop, work: Coroutine[Any, Any, T]) -> T:
        """Runs the work in the background loop."""
        return run.run(work) if self is Mode.BLOCKING else await run.arun(work)

    async def sleep(self, seconds: float) -> None:
        if self is Mode.BLOCKING:
            time.sleep(seconds)  # noqa: ASYNC251
        else:
            await asyncio.sleep(seconds)


def block_on(coroutine: Coroutine[Any, Any, T]) -> T:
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
