"""Suspends a run that has an open wait and nothing else to do.

A suspension unwinds the handler, so suspending too early must cost only time:

- While the run keeps its slot, its waits are polled and can finish without a replay.
- Each asyncio timer becomes a durable sleep. A replay fires the timer when that sleep is over.
- A handler that is not provably idle gets a grace period. If it is suspended anyway, the task is
  revisited later and gets twice as long, so any I/O finishes eventually.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import Any

from ..gen.steps_pb2 import STEP_KIND_SLEEP, STEP_STATUS_WAITING, Suspension
from ..gen.steps_pb2 import Step as StoredStep
from .idleness import Idleness
from .mode import Mode
from .replay.branches import Timer
from .replay.sequencer import Replay
from .replay.turns import POLL_SECONDS, call_when_idle
from .run import Run, step_scope
from .step_log import REVISIT_PREFIX, StepLog
from .step_options import MAX_WAIT_MS

#: How long a suspension is postponed for a branch that might never finish.
GRACE_SECONDS = 5.0
#: The grace period for I/O that the handler appears to need.
IO_GRACE_SECONDS = 600.0
#: The first revisit is immediate. The delays then grow faster than the grace period.
REVISIT_SECONDS = 5.0
#: A timer that is due within this time keeps the slot during the grace period.
SHORT_TIMER_SECONDS = 1.0
#: How often open waits are checked, unless reading the log is slow.
WATCH_SECONDS = 1.0
WATCH_SHARE = 0.05

ReadSteps = Callable[[], Awaitable[dict[tuple[int, str], StoredStep]]]


@dataclass(eq=False)
class OpenWait:
    suspension: Suspension
    #: Runs in the background loop, with whether the wait is due. Returns None if it is not over.
    check: Callable[[ReadSteps, bool], Awaitable[Any]] | None = None
    #: By the monotonic clock: when its duration has certainly passed.
    due: float = math.inf


class Suspender:
    """Safe to use from any thread."""

    def __init__(self, run: Run, log: StepLog, replay: Replay) -> None:
        self._run, self._log, self._replay = run, log, replay
        self._waits: dict[asyncio.Future[Any], OpenWait] = {}
        self._version = 0
        #: By the monotonic clock: since when the handler has not started or finished a call.
        self._idle_since = time.monotonic()
        self._watcher: asyncio.Task[None] | None = None
        self._watch_seconds = WATCH_SECONDS
        self._watch_at = math.inf
        self._is_revisit_planned = False
        run.notify_changed, run.on_exit = self._on_change, self._cancel_parked

    def touch(self) -> None:
        """The handler has made a call or received an outcome."""
        self._idle_since = time.monotonic()

    async def park(self, wait: OpenWait, mode: Mode) -> Any:
        """Returns the wait's outcome if it ends during this run."""
        if mode is Mode.BLOCKING:
            return self._park_blocking(wait)
        run = self._run
        if step_scope.get() is not None:
            run.suspend(wait.suspension)
        parked = asyncio.get_running_loop().create_future()
        with run.working(), run.lock:
            run.check()
            self._waits[parked], run.parked[parked] = wait, wait.suspension
            self._watch()
            self._replay.turns.schedule(parked.get_loop())
        try:
            return await parked
        finally:
            with run.lock:
                del self._waits[parked], run.parked[parked]
                run.notify_changed()

    def _park_blocking(self, wait: OpenWait) -> Any:
        """Other threads cannot be inspected, so only the handler's own thread suspends immediately."""
        run = self._run
        is_handler_thread = threading.current_thread() is run.thread
        if is_handler_thread and self._revisit_count() == 0:
            run.suspend(wait.suspension)
        with run.working(), run.lock:
            run.parked[wait] = wait.suspension
        try:
            while not run.ended.is_set():
                run.check()
                with run.lock:
                    remaining = self._grace_deadline(GRACE_SECONDS) - time.monotonic()
                    if remaining <= 0 and not run.is_working:
                        self.plan_revisit()
                        run.suspend(wait.suspension)
                due = wait.due - time.monotonic()
                if not run.ended.wait(max(POLL_SECONDS, min(remaining, due, self._watch_seconds))):
                    for _, outcome in run.connection.background.run(self._poll([wait])):
                        with run.working():
                            return outcome
        finally:
            with run.lock:
                del run.parked[wait]
        run.interrupt("the run is over")

    def plan_revisit(self) -> None:
        """Schedules a wake, because the suspension interrupted a branch that may have more work."""
        with self._run.lock:
            if not self._is_revisit_planned:
                self._is_revisit_planned = True
                count = self._revisit_count()
                self._add_durable_sleep(self._revisit_name(count), REVISIT_SECONDS * (4**count - 1))

    def _revisit_name(self, count: int) -> str:
        """The count restarts whenever the handler makes progress."""
        return f"{REVISIT_PREFIX}{self._replay.counts.total()}:{count}"

    def _revisit_count(self) -> int:
        return next(n for n in itertools.count() if not self.has_finished(self._revisit_name(n)))

    def has_finished(self, sleep: str) -> bool:
        stored = self._log.find(sleep, STEP_KIND_SLEEP)
        return stored is not None and stored.step.status != STEP_STATUS_WAITING

    def _grace_deadline(self, seconds: float) -> float:
        return self._run.time_limit(self._idle_since, seconds * 2 ** self._revisit_count())

    def _add_durable_sleep(self, name: str, seconds: float, wakes: bool = True) -> None:
        if not self._log.has(name, STEP_KIND_SLEEP):
            duration_ms = min(MAX_WAIT_MS, max(0, math.ceil(seconds * 1000)))
            self._log.append_marker(name, "", duration_ms, STEP_KIND_SLEEP)
        if wakes:
            self._run.parked[name] = Suspension(sleeps=[name])
            if self._run.suspension is not None:
                self._run.suspension.sleeps.append(name)

    def _on_change(self) -> None:
        with self._run.lock:
            self._version += 1
            if self._waits and not self._run.is_working:
                self._check_soon(next(iter(self._waits)).get_loop(), self._version)

    def _check_soon(self, loop: asyncio.AbstractEventLoop, version: int) -> None:
        call_when_idle(loop, lambda: version == self._version, self._suspend_if_idle)

    def _suspend_if_idle(self) -> None:
        run = self._run
        with run.lock:
            waits = [wait.suspension for parked, wait in self._waits.items() if not parked.done()]
            if run.is_working or not waits:
                return
            if run.suspension is None:
                is_snooze = any(wait.HasField("snooze_ms") for wait in waits)
                has_turns = not (self._replay.turns.is_empty or self._replay.turns.is_postponed)
                if has_turns or not (is_snooze or self._prepare_suspension()):
                    loop = asyncio.get_running_loop()
                    loop.call_later(POLL_SECONDS, self._check_soon, loop, self._version)
                    return
                run.add_waits()
            run.unwind()
            self._cancel_parked()

    def _prepare_suspension(self) -> bool:
        """Returns False if the run keeps its slot for now."""
        run, now = self._run, time.monotonic()
        idleness = Idleness(run.branches, self._waits)
        timers = list(run.branches.timers.values())
        is_busy = not idleness.is_proven or any(
            _seconds_until(one) <= SHORT_TIMER_SECONDS for one in timers
        )
        grace = IO_GRACE_SECONDS if idleness.needs_io else GRACE_SECONDS
        if is_busy and now < self._grace_deadline(grace):
            return False
        if not idleness.is_proven:
            self.plan_revisit()
        self._store_timers(timers, idleness)
        return True

    def _store_timers(self, timers: list[Timer], idleness: Idleness) -> None:
        """Only the earliest new and the earliest stored timer need to wake the task."""
        stored, new = [], []
        # A polling loop would cost a replay for each round, so its timers back off.
        rounds = self._replay.idle_wakes
        for timer in timers:
            key = timer.sleep_key or next(reversed(timer.keys), timer.key)
            name = self._replay.record.sleep_name_of(key)
            if sleep := self._log.find(name, STEP_KIND_SLEEP):
                stored.append((float(sleep.step.wake_at_ms), name))
            else:
                is_awaited = timer.branch.task in idleness.awaited
                at_least = rounds**2 / 10 if is_awaited else 2 ** min(rounds, 30) - 1
                new.append((max(_seconds_until(timer), at_least), name))
        for index, (seconds, name) in enumerate(sorted(new)):
            self._add_durable_sleep(name, seconds, wakes=index == 0)
        if stored:
            self._add_durable_sleep(min(stored)[1], 0)

    def _cancel_parked(self) -> None:
        run = self._run
        if self._watcher is not None:
            _cancel(self._watcher)
        if self._waits and asyncio._get_running_loop():
            # A task in `asyncio.wait` would take a cancelled wait for a finished one.
            for task in Idleness(run.branches, self._waits).dependents():
                if not task.cancelling() and task is not run.branches.root.task:
                    _cancel(task)
        for parked in self._waits:
            _cancel(parked)

    def _watch(self) -> None:
        """Restarts the watcher if a wait is due before its next check."""
        due = min(time.monotonic() + self._watch_seconds, next(reversed(self._waits.values())).due)
        if self._watcher is None or self._watcher.done() or due < self._watch_at:
            if self._watcher is not None:
                _cancel(self._watcher)
            self._watch_at = due
            self._watcher = Context().run(asyncio.create_task, self._watch_loop())

    async def _watch_loop(self) -> None:
        run = self._run
        while self._waits:
            await asyncio.sleep(max(POLL_SECONDS, self._watch_at - time.monotonic()))
            parked = {wait: future for future, wait in self._waits.items()}
            for wait, outcome in await run.connection.background.arun(self._poll(list(parked))):
                if not run.ended.is_set() and not parked[wait].done():
                    parked[wait].set_result(outcome)
            due_times = [wait.due for future, wait in self._waits.items() if not future.done()]
            self._watch_at = min([time.monotonic() + self._watch_seconds, *due_times])

    async def _poll(self, waits: list[OpenWait]) -> list[tuple[OpenWait, Any]]:
        """Runs in the background loop. After an error, the mesh still ends the waits."""
        started_at = time.monotonic()
        steps: dict[tuple[int, str], StoredStep] = {}

        async def read() -> dict[tuple[int, str], StoredStep]:
            if not steps:
                steps.update({(one.kind, one.name): one for one in await self._log.fetch()})
            return steps

        ended = []
        with suppress(Exception):
            for wait in sorted(waits, key=lambda wait: wait.due):
                check = wait.check
                if check and (outcome := await check(read, wait.due <= started_at)) is not None:
                    ended.append((wait, outcome))
        self._watch_seconds = max(WATCH_SECONDS, (time.monotonic() - started_at) / WATCH_SHARE)
        return ended


def _seconds_until(timer: Timer) -> float:
    return timer.when() - timer.loop.time()


def _cancel(future: asyncio.Future[Any]) -> None:
    with suppress(RuntimeError):  # The handler has closed its own loop.
        future.get_loop().call_soon_threadsafe(future.cancel)
