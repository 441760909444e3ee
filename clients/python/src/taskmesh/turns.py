"""Delivers events to an async handler one at a time, so that it reacts to each before the next.

A turn is one pending delivery. Its rank is its position in the recorded order.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import Protocol

from .run import Run

#: Recorded events come before this rank, and new work starts at it.
END_OF_REPLAY = 2**20
#: A wait or timer that finished after the last record has this rank plus its time in ms.
UNRECORDED_RANK = 2**32

#: An outcome takes a few loop iterations to pass through each `gather` or task.
MAX_IDLE_WAIT_ITERATIONS = 32
#: How often branches that await something other than a step or wait are checked.
POLL_SECONDS = 0.1


def call_when_idle(
    loop: asyncio.AbstractEventLoop, is_current: Callable[[], bool], action: Callable[[], None]
) -> None:
    """Calls `action` once the handler has reacted to what it received, unless it is outdated."""

    def check(iterations: int) -> None:
        if not is_current():
            return
        # The standard loop shows whether anything else is ready to run.
        if iterations > 0 and getattr(loop, "_ready", True):
            loop.call_soon(check, iterations - 1)
        else:
            action()

    is_current_loop = asyncio._get_running_loop() is loop
    call_soon = loop.call_soon if is_current_loop else loop.call_soon_threadsafe
    with suppress(RuntimeError):  # The handler has closed its own loop.
        call_soon(check, MAX_IDLE_WAIT_ITERATIONS, context=Context())


@dataclass(eq=False)
class Turn:
    loop: asyncio.AbstractEventLoop
    deliver: Callable[[], None]
    is_cancelled: Callable[[], bool]
    #: Whether it starts work that is in no earlier run, such as a step that a deploy has added.
    is_added: bool = False
    #: Tasks that finish at the same time stay together, as `asyncio.wait` would report them.
    is_task_end: bool = False
    #: Whether it must not wait any longer for the events of other branches.
    is_urgent: Callable[[], bool] | None = None


class ExpectedEvents(Protocol):
    """The recorded events that the replay has not reached."""

    def deadline_before(self, rank: float, since: float) -> float | None:
        """Until when to wait for the first of them, or None if none precedes the rank."""

    def is_stalled(self, is_added: bool) -> bool:
        """Whether none of them can occur unless the handler gets another event."""

    def may_follow_added(self) -> bool:
        """Whether a deploy may have added a step before them. Running it first keeps the order."""

    def overtake(self, rank: float, is_added: bool, is_overdue: bool) -> None: ...


class Turns:
    """Safe to use from any thread."""

    def __init__(self, run: Run, expected: ExpectedEvents) -> None:
        self._run, self._expected = run, expected
        self._ranked: list[tuple[float, int, Turn]] = []
        self._live: deque[Turn] = deque()
        self._live_task_ends: deque[Turn] = deque()
        self._urgent: list[Turn] = []
        self._numbers = itertools.count()
        self._version = 0
        #: Changes between one delivery and the next.
        self.deliveries = 0
        #: By the monotonic clock.
        self._blocked_since: float | None = None

    @property
    def is_empty(self) -> bool:
        with self._run.lock:
            return self._first() is None

    def add(self, rank: float | None, turn: Turn) -> None:
        """:param rank: None for an event that the record does not constrain"""
        with self._run.lock:
            if rank is None:
                (self._live_task_ends if turn.is_task_end else self._live).append(turn)
            else:
                heapq.heappush(self._ranked, (rank, next(self._numbers), turn))
            if turn.is_urgent is not None:
                self._urgent.append(turn)
            self.schedule()

    def schedule(self) -> None:
        """Call it whenever another turn may have become possible."""
        with self._run.lock:
            version = self._version = self._version + 1
            if (turn := self._first()) is not None:
                call_when_idle(turn.loop, lambda: version == self._version, self._advance)

    def release(self) -> None:
        """Delivers all remaining turns, because the run has ended."""
        with self._run.lock:
            turns = [turn for *_, turn in sorted(self._ranked)] + [
                *self._live_task_ends,
                *self._live,
            ]
            self._ranked, self._live, self._live_task_ends = [], deque(), deque()
        for turn in turns:
            with suppress(RuntimeError):  # The handler has closed its own loop.
                turn.loop.call_soon_threadsafe(_deliver, turn)

    def _first(self) -> Turn | None:
        while self._ranked and _is_obsolete(self._ranked[0][2]):
            heapq.heappop(self._ranked)
        for live in (self._live_task_ends, self._live):
            while live and _is_obsolete(live[0]):
                live.popleft()
        if self._ranked:
            return self._ranked[0][2]
        self._blocked_since = None
        return next(iter(self._live_task_ends or self._live), None)

    def _advance(self) -> None:
        with self._run.lock:
            if (first := self._first()) is None:
                return
            if not (turns := self._take()):
                version = self._version
                first.loop.call_later(POLL_SECONDS, self._poll, version, context=Context())
                return
        self.deliveries += 1
        for turn in turns:
            if turn.loop is asyncio.get_running_loop():
                _deliver(turn)
            else:
                turn.loop.call_soon_threadsafe(_deliver, turn)
        self.schedule()
        self._run.notify_changed()

    def _poll(self, version: int) -> None:
        if version == self._version:
            self.schedule()

    def _take(self) -> list[Turn]:
        if self._live_task_ends or not self._ranked:
            return self._take_live()
        rank = self._ranked[0][0]
        now = time.monotonic()
        since = now if self._blocked_since is None else self._blocked_since
        if (deadline := self._expected.deadline_before(rank, since)) is None:
            self._blocked_since = None
            turns = [heapq.heappop(self._ranked)[2]]
            while turns[0].is_task_end and self._ranked and self._ranked[0][0] == rank:
                turns.append(heapq.heappop(self._ranked)[2])
            return turns
        self._urgent = [turn for turn in self._urgent if not _is_obsolete(turn)]
        for turn in self._urgent:
            if turn.is_urgent is not None and turn.is_urgent():
                return [turn]
        self._blocked_since, is_overdue = since, now >= deadline
        if self._live and not is_overdue:
            return self._take_live()
        added = [one for one in self._ranked if one[2].is_added and not _is_obsolete(one[2])]
        if not is_overdue and not self._expected.is_stalled(bool(added)):
            return []
        self._blocked_since = None
        item = min(added) if added and self._expected.may_follow_added() else self._ranked[0]
        self._expected.overtake(rank, item[2].is_added, is_overdue)
        self._ranked.remove(item)
        heapq.heapify(self._ranked)
        return [item[2]]

    def _take_live(self) -> list[Turn]:
        """Finished tasks go first, because they are part of the reaction to the last event."""
        task_ends, self._live_task_ends = list(self._live_task_ends), deque()
        return task_ends or [self._live.popleft()]


def _is_obsolete(turn: Turn) -> bool:
    return turn.is_cancelled() or turn.loop.is_closed()


def _deliver(turn: Turn) -> None:
    if not turn.is_cancelled():
        turn.deliver()
