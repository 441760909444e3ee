"""Delivers events to an async handler one at a time, so that it reacts to each before the next.

A turn is one pending delivery. Its rank is its position in the recorded order.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field

from ..idleness import awaits_lock, is_busy
from ..run import DRAIN_SECONDS, Run
from ..step_log import END_OF_REPLAY
from .branches import Branch

#: A wait or timer that finished after the last record has this rank plus its time in ms.
UNRECORDED_RANK = 2**32

#: An outcome takes a few loop iterations to pass through each `gather` or task.
MAX_IDLE_WAIT_ITERATIONS = 32
#: How often branches that await something other than a step or wait are checked.
POLL_SECONDS = 0.1
#: Breaks a deadlock: what looks like a winner's I/O may depend on the turn that is held for it.
MAX_IO_HOLD_SECONDS = 10.0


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
    rank: float
    deliver: Callable[[], object]
    #: The turn is held while one of these branches can continue without it.
    held_by: Callable[[], list[Branch]]
    is_cancelled: Callable[[], bool] = bool
    #: Whether an earlier run had this call or timer.
    is_known: bool = False
    #: A passive turn is delivered only to keep it ahead of a known one.
    is_passive: bool = False
    #: Whether no new work may start while it is held.
    is_barrier: bool = False
    loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)


class Turns:
    """Safe to use from any thread."""

    def __init__(self, run: Run) -> None:
        self._run, self._numbers, self._version = run, itertools.count(), 0
        self._heap: list[tuple[float, int, Turn]] = []
        self._waiting: set[asyncio.Future[None]] = set()
        self._progress_at = time.monotonic()
        self.is_postponed = False

    @property
    def is_empty(self) -> bool:
        return all(turn.is_passive or _is_obsolete(turn) for *_, turn in self._heap)

    def add(self, turn: Turn) -> None:
        with self._run.lock:
            if self.is_empty:
                self._progress_at = time.monotonic()
            heapq.heappush(self._heap, (turn.rank, next(self._numbers), turn))
            self.schedule(turn.loop)

    async def wait(self, turn: Turn) -> None:
        ready, deliver = turn.loop.create_future(), turn.deliver

        def resume() -> None:
            deliver()
            ready.set_result(None)

        turn.deliver, turn.is_cancelled = resume, ready.done
        self._waiting.add(ready)
        self.add(turn)
        try:
            await ready
        finally:
            self._waiting.discard(ready)
            self._run.notify_changed()

    def block_until(self, is_ready: Callable[[], bool], max_seconds: float) -> None:
        deadline = self._run.time_limit(time.monotonic(), max_seconds)
        while not self._run.ended.is_set() and time.monotonic() < deadline:
            with self._run.lock:
                if is_ready():
                    return
            time.sleep(DRAIN_SECONDS)

    def schedule(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._run.lock:
            version = self._version = self._version + 1
        call_when_idle(loop, lambda: version == self._version, self._advance)

    def _advance(self) -> None:
        loop, version = asyncio.get_running_loop(), self._version
        with self._run.lock:
            if (turn := self._next()) is None:
                if self.is_postponed:
                    self._run.notify_changed()
                if not self.is_empty:
                    poll = loop, lambda: version == self._version, self._advance
                    loop.call_later(POLL_SECONDS, call_when_idle, *poll, context=Context())
                return
        if turn.loop is loop:
            turn.deliver()
        self.schedule(turn.loop)
        self._run.notify_changed()

    def _next(self) -> Turn | None:
        """A turn stays in the heap until its delivery has made it obsolete."""
        run, seen, winners = self._run, [], set[Branch]()
        held = passive = None
        has_barrier = self.is_postponed = False
        try:
            while self._heap:
                if _is_obsolete(turn := (item := heapq.heappop(self._heap))[2]):
                    continue
                seen.append(item)
                branches = [] if run.ended.is_set() else turn.held_by()
                if turn.is_passive:
                    passive = passive or (None if branches else turn)
                elif branches or (has_barrier and turn.rank == END_OF_REPLAY):
                    held, has_barrier = held or turn, has_barrier or turn.is_barrier
                    winners.update(branches)
                else:
                    if turn.is_known:
                        self._progress_at = time.monotonic()
                    return passive if passive and turn.is_known else turn
        finally:
            for item in seen:
                heapq.heappush(self._heap, item)
        if held is None or passive is not None:
            return held and passive
        # The held branch may have the lock that a winner needs.
        if run.is_working and not any(awaits_lock(one.task) for one in winners):
            self._progress_at = time.monotonic()
        # A winner that stopped for a shutdown or a snooze continues in the next run.
        self.is_postponed = any(one.HasField("snooze_ms") for one in run.parked.values())
        if self.is_postponed:
            return None
        waits = self._waiting.union(run.parked)
        is_stuck = time.monotonic() >= run.time_limit(self._progress_at, MAX_IO_HOLD_SECONDS)
        return held if is_stuck or not any(is_busy(one, waits) for one in winners) else None


def _is_obsolete(turn: Turn) -> bool:
    return turn.is_cancelled() or turn.loop.is_closed()
