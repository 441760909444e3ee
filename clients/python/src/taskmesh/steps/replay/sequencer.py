"""Decides when outcomes and timers reach the handler.

Stored outcomes arrive in their recorded order, among those that the handler has asked for. A timer
is identified by the calls that it races against, and fires at its recorded position. The loser of
a race is held while the asyncio task that had won is still busy, as it is with an added step.
"""

from __future__ import annotations

import asyncio
import math
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Protocol

from ...errors import sources_of
from ...gen.steps_pb2 import STEP_KIND_SLEEP, STEP_STATUS_WAITING
from ..idleness import is_blocked
from ..mode import Mode
from ..run import Run, current_branch
from ..step_log import END_OF_REPLAY, RESERVED_PREFIX, StepLog, Stored
from .branches import Branch, Call, Timer, digest
from .call_record import CallRecord
from .timeouts import Timeouts
from .turns import POLL_SECONDS, UNRECORDED_RANK, Turn, Turns

#: Limits the entries that a heartbeat adds between two calls.
MAX_SLEEPS_BETWEEN_CALLS = 1_000


class BranchObserver(Protocol):
    """Follows the handler's calls from one asyncio task to another."""

    def on_begin(self, call: Call) -> None: ...
    def pass_on(self, source: object, target: object) -> None: ...
    def on_task_finished(self, branch: Branch) -> None: ...


class Replay:
    """Safe to use from any thread."""

    def __init__(self, run: Run, log: StepLog, observer: BranchObserver | None) -> None:
        self._run, self._log, self._observer = run, log, observer
        self.record, self.turns, self._timeouts = CallRecord(log), Turns(run), Timeouts()
        #: How often this run has made each call. A step is called again after it has failed.
        self.counts: Counter[str] = Counter()
        self.open: set[Call] = set()
        #: The numbers of durable timers, and of sleeps, that have fired since the last call.
        self.idle_wakes = self._sleeps = 0
        #: Whether the handler is reacting to the error of a step or asyncio task.
        self.follows_error = self._is_read = False
        #: Whether no outcome has overtaken a recorded event so far.
        self.is_in_order = True
        self._unrepeated: dict[str, float] = {}
        #: The entries of the timeouts that were cancelled while an error was being raised.
        self._unwound: list[tuple[BaseException, list[str]]] = []

    def read(self) -> None:
        """Has no effect until the log of a resumed task is loaded."""
        with self._run.lock:
            if not self._is_read and (self._log.is_loaded or not self._run.assigned.resumed):
                self._is_read = True
                self.record.read()
                self._unrepeated = {k: v for k, v in self.record.ranks.items() if k[0] not in "-/"}
                self._run.branches.replay = None if self._run.branches.is_closed else self

    @property
    def is_alone(self) -> bool:
        """Whether the caller is the handler itself, with no other task, timer or call."""
        run = self._run
        has_others = len(run.branches.tasks) > 1 or run.branches.timers or len(self.open) > 1
        return not has_others and current_branch() is (run.owner or run.thread)

    def next_key(self, label: str) -> str:
        return digest(f"{self.counts[label] + 1} {label}")

    def begin(self, label: str) -> Call:
        is_alone = self.is_alone and not self.open
        call = Call(label, self.next_key(label), self._run.branches.current(), is_alone)
        self.counts[label] += 1
        self.idle_wakes = self._sleeps = 0
        self._unrepeated.pop(f"+{call.key}", None)
        if self._observer:
            self._observer.on_begin(call)
        return call

    @contextmanager
    def call(self, label: str) -> Iterator[Call]:
        """Encloses a step or wait."""
        with self._run.lock:
            self.open.add(call := self.begin(label))
            for branch in call.branch.lineage():
                branch.open_calls[call], branch.last_call = None, call
                while branch.defeats:
                    self.record.add(_defeat(branch.defeats.pop(), call))
            for branch in call.branch.lineage(while_awaited=True):
                sleeps = [one for rival in branch.rivals() for one in rival.timers if one.is_sleep]
                for timer in (*branch.timers, *sleeps):
                    self._bind(timer, call, branch)
        try:
            yield call
        except asyncio.CancelledError:
            if self._timeouts.current is not None:
                self._timeouts.current.cancelled.append(call)
            raise
        finally:
            with self._run.lock:
                self.open.discard(call)
                for branch in call.branch.lineage():
                    del branch.open_calls[call]

    async def admit(self, call: Call, mode: Mode) -> None:
        """Starts a call after the stored outcomes, which may cancel it as they did before."""
        if mode is Mode.ASYNC and self._run.assigned.resumed and not self.is_alone:
            await self.turns.wait(self._turn(call, END_OF_REPLAY, bool))
        with self._run.lock:
            if not call.is_alone:
                self.record.add(f"+{call.key}")
            self.record.store()

    async def deliver(
        self, call: Call, rank: float | None, mode: Mode, outcome: object = None
    ) -> None:
        """:param rank: applies if the record lacks the call. None for an outcome of this run"""
        if mode is Mode.BLOCKING:
            stored = outcome if isinstance(outcome, Stored) else None
            return self._deliver_blocking(call, rank, stored)
        if self.is_alone:
            return self._on_delivered(call, rank)
        deliver = partial(self._on_delivered, call, rank)
        await self.turns.wait(self._turn(call, self._rank(call, rank), deliver))

    def _deliver_blocking(self, call: Call, rank: float | None, stored: Stored | None) -> None:
        """The timers of threads are invisible, so a call that may have lost to one is held while
        the handler's thread can continue without it, but no longer than the call took."""
        run, ranks, lost = self._run, self.record.ranks, f"-{call.key}"
        call.rank = own = self._rank(call, rank)
        is_pooled = current_branch() is not run.thread and not asyncio._get_running_loop()
        has_lost = lost in ranks or self._log.has(f"{RESERVED_PREFIX}paced")

        def may_continue() -> bool:
            since = ranks.get(f"+{call.key}", own)
            is_early = has_lost or any(since < one < own for one in self._unrepeated.values())
            is_first = all(one.rank >= own for one in self.open)
            return is_first and (not is_early or is_blocked(run.thread))

        if is_pooled and rank is not None:
            took_ms = stored.step.finished_at_ms - stored.step.started_at_ms if stored else 1000
            self.turns.block_until(may_continue, max(0, took_ms) / 1000 + POLL_SECONDS)
        with run.lock:
            if is_pooled and rank is None and is_blocked(run.thread):
                self.record.add(lost)
            self._on_delivered(call, rank)

    def void(self, calls: list[Call], error: BaseException | None) -> None:
        """Voids these outcomes, and the timeouts that the handler has raised again as `error`."""
        raised = [] if error is None else self._timeouts.raised_as(error, not calls)
        keys = [key for one in raised for key in (one.timer.key, *one.timer.keys)]
        for call in calls + [call for timeout in raised for call in timeout.cancelled]:
            keys += [call.key, call.branch.key, *call.victories]
        sources = set(map(id, sources_of(error))) if error else ()
        keys += [key for cause, lost in self._unwound if id(cause) in sources for key in lost]
        self.record.void(keys)

    def _rank(self, call: Call, rank: float | None) -> float:
        if rank is None:
            return math.inf
        # A step that was started but never delivered finished after all recorded events.
        is_late = rank < END_OF_REPLAY and self.record.knows(call.key)
        return self.record.ranks.get(call.key, rank + END_OF_REPLAY + 1 if is_late else rank)

    def _turn(self, call: Call, rank: float, deliver: Callable[[], object]) -> Turn:
        is_known = rank < END_OF_REPLAY or self.record.knows(call.key)
        return Turn(rank, deliver, partial(self._winners, call.branch, rank), is_known=is_known)

    def _on_delivered(self, call: Call, rank: float | None) -> None:
        with self._run.lock:
            own = self._unrepeated.pop(call.key, math.inf if rank is None else rank)
            self.is_in_order = self.is_in_order and own <= next(
                iter(self._unrepeated.values()), own
            )
            self._timeouts.current, self.follows_error, call.is_delivered = None, False, True
            if self._rank(call, rank) > END_OF_REPLAY and not (call.is_alone and self.is_alone):
                self.record.add(call.key)

    def _winners(self, loser: Branch, rank: float) -> list[Branch]:
        """The unfinished tasks that had won a race against this branch."""
        ranks, found = self.record.ranks, []
        for branch in loser.lineage() if ranks else ():
            for rival in branch.rivals():
                defeats = (_defeat(rival.name_beside(branch), one) for one in branch.latest_calls())
                if ranks.get(rival.key, math.inf) < rank or any(one in ranks for one in defeats):
                    branch.winners.add(rival)
                found += [rival] if rival in branch.winners else []
        return found

    def task_started(self, branch: Branch) -> None:
        if self._observer:
            self._observer.pass_on(current_branch(), branch.task)

    def task_finished(self, winner: Branch, has_failed: bool) -> None:
        with self._run.lock:
            self.follows_error = has_failed
            if self._observer:
                self._observer.on_task_finished(winner)
            for loser in winner.rivals():
                name, calls = winner.name_beside(loser), loser.latest_calls()
                loser.defeats += [] if calls else [name]
                keys = [_defeat(name, call) for call in calls]
                for timer in loser.timers:
                    keys += [f"-{key}" for key, (_, one) in timer.keys.items() if one is winner]
                    if timer.is_sleep and not (timer.keys or calls):
                        keys.append(winner.key)
                if winner.last_call:
                    winner.last_call.victories += keys
                self.record.add(*keys)

    def timer_set(self, timer: Timer) -> None:
        self._match(timer, timer.key, timer.branch)
        if self.open:
            # The timer's task has yet to await what the timer limits.
            timer.loop.call_soon(self._bind_open_calls, timer)
        self._run.notify_changed()

    def timer_due(self, timer: Timer) -> None:
        self._queue(timer, timer.rank)

    def timer_cancelled(self, timer: Timer) -> None:
        calls, error = [call for call, _ in timer.keys.values()], sys.exception()
        is_interrupted = timer.is_sleep or isinstance(error, asyncio.CancelledError)
        if not is_interrupted and (calls[-1].is_delivered if calls else timer.sleep_key):
            keys = [f"-{key}" for key in (*timer.keys, timer.sleep_key) if key]
            for call in calls[-1:]:
                call.victories += keys
            self._unwound += [(error, keys)] if error else []
            with self._run.lock:
                self.record.add(*keys)

    def _bind_open_calls(self, timer: Timer) -> None:
        with self._run.lock:
            for branch in (timer.branch, *(timer.branch.rivals() if timer.is_sleep else ())):
                for call in branch.open_calls:
                    if not timer.is_finished and branch in call.branch.lineage(while_awaited=True):
                        self._bind(timer, call, branch)

    def _bind(self, timer: Timer, call: Call, contender: Branch) -> None:
        """Gives the timer a key that depends neither on its delay nor on skipped code."""
        same = call.timers.setdefault(timer.site, set())
        if timer.key not in same:
            same.add(timer.key)
            timer.keys[key := digest(f"{timer.site} {call.key} {len(same)}")] = call, contender
            self._match(timer, key, contender)

    def _match(self, timer: Timer, key: str, contender: Branch) -> None:
        record, log = self.record, self._log
        if f"-{key}" in record.ranks:
            timer.winner = contender
            if not timer.is_sleep:
                return
        if key in record.ranks:
            timer.rank = record.ranks[key]
            self._queue(timer, timer.rank, is_passive=key == timer.key and timer.is_sleep)
        if sleep := log.find(record.sleep_name_of(key), STEP_KIND_SLEEP):
            timer.sleep_key = key
            if sleep.step.status != STEP_STATUS_WAITING or key in record.ranks:
                self._queue(timer, min(timer.rank, UNRECORDED_RANK + sleep.step.wake_at_ms))
            elif log.assigned_at_ms is not None:
                remaining = (sleep.step.wake_at_ms - log.assigned_at_ms) / 1000
                timer.shorten(self._run.started_at + remaining - time.monotonic())

    def _queue(self, timer: Timer, rank: float, is_passive: bool = False) -> None:
        def winners() -> list[Branch]:
            winner = timer.winner
            # A listed timeout has no record that it lost, but later calls show it.
            if timer.key in self.record.listed and timer.rank == math.inf and not timer.is_sleep:
                winner = timer.branch if self._log.unreached_after(-1) else winner
            is_running = winner is not None and winner.task in self._run.branches.tasks
            return [winner] if winner and is_running else self._winners(timer.branch, rank)

        fire, is_known = partial(self._fire, timer), rank < math.inf
        self.turns.add(Turn(rank, fire, winners, lambda: timer.is_finished, is_known, is_passive))

    def _fire(self, timer: Timer) -> None:
        with self._run.lock:
            self.idle_wakes += bool(timer.sleep_key)
            self._sleeps += timer.is_sleep
            self.follows_error = False
            keys = [key for key, (call, _) in timer.keys.items() if call in self.open]
            if timer.keys and timer.rank == math.inf:
                self.record.add(*(keys or [next(reversed(timer.keys))]))
            elif timer.is_sleep and self.open and not (timer.keys or timer.branch.rivals()):
                self.record.add(*[timer.key] * (self._sleeps <= MAX_SLEEPS_BETWEEN_CALLS))
            self._timeouts.on_fire(timer)
        timer.fire()


def _defeat(winner: str, call: Call) -> str:
    return "-" + digest(f"{winner} {call.key}")
