"""Finds the timeouts that a handler has re-raised. No branch depended on them, so a retry repeats
them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from types import FrameType, TracebackType

from ...errors import sources_of
from ..idleness import frames_of
from .branches import Call, Timer

#: Earlier timeouts count as handled.
MAX_TIMEOUTS = 1_000


@dataclass
class Timeout:
    timer: Timer
    #: Where the timer's task was blocked.
    frame: FrameType | None
    cancelled: list[Call] = field(default_factory=list)


class Timeouts:
    def __init__(self) -> None:
        self._fired: deque[Timeout] = deque(maxlen=MAX_TIMEOUTS)
        #: The one that the handler is reacting to.
        self.current: Timeout | None = None

    def on_fire(self, timer: Timer) -> None:
        self.current = None
        if not timer.is_sleep:
            frames = list(frames_of(timer.branch.task)) if timer.branch.task else []
            self.current = Timeout(timer, frames[-1] if frames else None)
            self._fired.append(self.current)

    def raised_as(self, error: BaseException, follows_context: bool) -> list[Timeout]:
        """:param follows_context: whether a timeout of plain I/O may be only the error's context,
        as it is when a library raises an error class of its own
        """
        sources = sources_of(error)
        lines = {
            (trace.tb_frame, trace.tb_lineno)
            for one in sources
            if isinstance(one, TimeoutError)
            for trace in _traces(one)
        }
        frames = {
            trace.tb_frame
            for one in (sources_of(error, follows_context=True) if follows_context else sources)
            if isinstance(one, TimeoutError | asyncio.CancelledError)
            for trace in _traces(one)
        }
        # In a loop, the earlier timeouts of steps may have led to fallbacks.
        latest = {(one.timer.frame, one.timer.line): one for one in self._fired}
        raised = [one for line, one in latest.items() if line in lines]
        return raised + [one for one in self._fired if not one.cancelled and one.frame in frames]


def _traces(error: BaseException) -> Iterator[TracebackType]:
    trace = error.__traceback__
    while trace is not None:
        yield trace
        trace = trace.tb_next
