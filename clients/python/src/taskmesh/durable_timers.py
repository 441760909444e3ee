"""Makes the asyncio timers that race against a wait survive a suspension.

Before a run is suspended, each such timer is recorded as a durable sleep for its remaining time.
A replay starts the timer again at its full length, and fires it when that sleep is over.
"""

from __future__ import annotations

import asyncio
import contextvars
import hashlib
import itertools
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from .branches import Branches
from .gen.steps_pb2 import STEP_KIND_SLEEP
from .run import Run
from .step_log import RESERVED_PREFIX, StepLog
from .turns import Turns

TIMER_PREFIX = f"{RESERVED_PREFIX}timer:"
#: A timer that is due within this time keeps the slot instead.
SHORT_SECONDS = 1.0
#: Ends a loop that polls a wait, as each of its timers costs a replay.
MAX_TIMERS_PER_WAIT = 1_000

Sleep = Callable[[str, int], Coroutine[Any, Any, object]]


class DurableTimers:
    """A sleep is named after the newest open wait, the code that set the timer, and a counter."""

    def __init__(self, run: Run, log: StepLog, turns: Turns, sleep: Sleep) -> None:
        self._run, self._log, self._turns, self._sleep = run, log, turns, sleep
        #: The task that sleeps for each timer.
        self.bound: dict[asyncio.TimerHandle, asyncio.Task[None]] = {}
        self._names: set[str] = set()
        self._restoring: list[asyncio.Task[None]] = []
        self._context = contextvars.Context()

    def restore(self, wait: str) -> None:
        """Call it when the handler starts the wait with this key. Requires a loaded log."""
        self._context = contextvars.copy_context()
        prefix = _prefix(wait)
        if stored := self._log.with_prefix(prefix, STEP_KIND_SLEEP):
            positions = {prefix + rest: one.position for rest, one in stored}
            self._restoring.append(asyncio.create_task(self._bind_stored(positions)))

    def record(self, wait: str, branches: Branches, is_overdue: bool) -> bool:
        """Call it before a suspension. Returns True if the run's waits are about to change."""
        stale = [timer for timer in self.bound if not _is_pending(timer)]
        if [timer for timer in stale if self.bound.pop(timer).cancel()]:
            return True
        if not branches.timers:
            return False
        timer = min(branches.timers, key=asyncio.TimerHandle.when)
        if _seconds_left(timer) <= SHORT_SECONDS and not is_overdue:
            return False
        prefix = f"{_prefix(wait)}{_digest(branches.timers[timer])}:"
        number = next(n for n in itertools.count(1) if f"{prefix}{n}" not in self._names)
        if number > MAX_TIMERS_PER_WAIT:
            self._run.diverge(
                f"{branches.timers[timer]} has set {MAX_TIMERS_PER_WAIT} asyncio timers during "
                "one wait; await the wait instead of polling it"
            )
        self._bind(timer, f"{prefix}{number}")
        return True

    async def _bind_stored(self, positions: dict[str, int]) -> None:
        for name, position in positions.items():
            # At this point of the record, the handler has set the same timers as it had then.
            is_early = partial(self._is_early, name, self._run.end_of_grace())
            with self._run.working():
                await self._turns.take(position, False, is_early)
            if name not in self._names and (timer := _match(self._run.branches(), name)):
                self._bind(timer, name)

    def _is_early(self, name: str, limit: float) -> bool:
        """Whether a branch that is busy with I/O may be about to set the timer."""
        branches = self._run.branches()
        return branches.is_busy and _match(branches, name) is None and time.monotonic() < limit

    def _bind(self, timer: asyncio.TimerHandle, name: str) -> None:
        self._names.add(name)
        self.bound[timer] = asyncio.create_task(
            self._fire(timer, name), context=self._context.copy()
        )

    async def _fire(self, timer: asyncio.TimerHandle, name: str) -> None:
        await self._sleep(name, max(0, round(_seconds_left(timer) * 1000)))
        if _is_pending(timer):
            timer._run()
            timer.cancel()


def _match(branches: Branches, name: str) -> asyncio.TimerHandle | None:
    """The earliest timer that was set by the code in the sleep's name."""
    site = name.split(":")[-2]
    timers = [timer for timer, code in branches.timers.items() if _digest(code) == site]
    return min(timers, key=asyncio.TimerHandle.when, default=None)


def _seconds_left(timer: asyncio.TimerHandle) -> float:
    return timer.when() - asyncio.get_running_loop().time()


def _is_pending(timer: asyncio.TimerHandle) -> bool:
    return not timer.cancelled() and _seconds_left(timer) > 0


def _prefix(wait: str) -> str:
    return f"{TIMER_PREFIX}{_digest(wait)}:"


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:12]
