"""Decides what happens when the handler is idle: a delivery, new calls, or a suspension.

One outcome is delivered per turn, and recorded ones keep their order. Every run of a handler that
awaits only its context therefore makes the same calls in the same order.
"""

import asyncio
import heapq
import math
import time
from contextlib import suppress
from contextvars import Context
from itertools import takewhile

from ..errors import TaskmeshError
from ..gen import workflow_pb2 as pb
from .calls import Call, Replay
from .loop import running_loop
from .run import Interrupted
from .scope import Scope
from .step import SHORT_BACKOFF_MS
from .waits import TimerCall

REFRESH_SECONDS, MAX_ALARM_SECONDS = 1.0, 0.25
#: How long a suspension waits for a branch that may be doing I/O, and how long it does in a test.
LINGER_SECONDS, STRICT_LINGER_SECONDS = 5.0, 0.25
#: A turn would never end if a branch spins on `asyncio.sleep(0)`, or does I/O without a pause.
MAX_TURN_ITERATIONS, MAX_IO_ITERATIONS = 20_000, 100


class Scheduler:
    def __init__(self, replay: Replay) -> None:
        self._replay, self._run, self._journal = replay, replay.run, replay.journal
        self._context = Context()
        self._timers: dict[object, TimerCall] = {}
        self._is_active = self._is_watching = self._is_advancing = False
        self._quiet_iterations = 0
        self._alarm_at = self._idle_since = self._held_since = math.inf
        self._refreshed_at = time.monotonic()
        replay.on_change = self._on_change

    def follow(self, scope: Scope) -> None:
        self._replay.scopes[scope] = None
        scope.on_activity = self._on_activity if self._run.loop else None

    def release(self, scope: Scope) -> None:
        """Returns the scope's timers to the loop, in which the caller must be running."""
        self._replay.scopes.pop(scope, None)
        scope.on_activity = None
        for timer in list(scope.timers):
            if call := self._timers.pop(timer, None):
                scope.open_calls.pop(call, None)
                call.abandon()
            if timer.is_due:
                timer.fire()

    def _on_change(self) -> None:
        if (loop := self._run.loop) is None:
            self._advance()
        elif running_loop() is loop:
            self._on_activity()
        elif not self._run.is_closed:
            loop.call_soon_threadsafe(self._on_activity, context=self._context)

    def _on_activity(self, is_in_turn: bool = False) -> None:
        self._is_active = True
        self._quiet_iterations = 0 if is_in_turn else self._quiet_iterations
        if not self._is_watching:
            self._is_watching, self._quiet_iterations = True, 0
            self._watch_turn(0)

    def _watch_turn(self, iterations: int) -> None:
        """Callbacks run in order, so the turn is over if none was added since the last look."""
        loop, home = self._run.loop, self._run.home_loop
        assert loop is not None and home is not None
        self._quiet_iterations += 1
        self._run.scope.is_marked |= iterations == MAX_TURN_ITERATIONS
        is_endless = iterations == MAX_TURN_ITERATIONS or self._quiet_iterations > MAX_IO_ITERATIONS
        if self._is_active and not is_endless:
            self._is_active = False
            loop.call_soon(self._watch_turn, iterations + 1, context=self._context)
            return
        self._is_watching = False
        self._advance()
        if home is not loop and not home.is_closed():
            home.call_soon_threadsafe(bool)  # The turn may have resolved a future of a step.

    def _advance(self) -> None:
        with self._run.lock, suppress(Interrupted):
            if not (self._run.is_closed or self._is_advancing):
                self._is_advancing = True
                try:
                    self._take_turn()
                finally:
                    self._is_advancing = False

    def _take_turn(self) -> None:
        replay = self._replay
        if self._run.loop and self._adopt_timers():
            return
        if replay.requests and self._advance_requests():
            return
        if self._deliver(may_be_new=False):
            return
        for _ in range(len(replay.unstarted)):
            if (call := replay.unstarted.popleft()).is_live:
                call.admit()
        if self._deliver(may_be_new=True):
            return
        if replay.waiting or self._journal.is_rolling_back:
            self._advance_waits()

    def _advance_requests(self) -> bool:
        """Requests have no record, so they return in call order, and before any other outcome."""
        requests = self._replay.requests
        while requests and not requests[0].advance(is_next=True):
            requests.popleft()
        if requests and requests[0].is_delivered:
            requests.popleft()
            self._replay.turn += 1
            self._on_activity()
            return True
        # The newest ones have not started. All of them are in flight together.
        for request in reversed(list(takewhile(lambda one: one.is_new, reversed(requests)))):
            request.advance(is_next=False)
        return bool(requests)

    def _deliver(self, may_be_new: bool) -> bool:
        outcomes = self._replay.outcomes
        while outcomes and (may_be_new or not outcomes[0][0]):
            if self._journal.is_rolling_back and self._must_await_items(outcomes[0][3].scope):
                return False
            is_new, _, _, call = heapq.heappop(outcomes)
            if call.is_live:
                self._replay.turn += 1
                call.deliver(is_new)
                self._on_activity()
                return True
            self._replay.busy.discard(call)
        return False

    def _must_await_items(self, scope: Scope) -> bool:
        """An outcome may unwind the scope before an item that is doing I/O has reached its undo.

        The wait is limited, because the item may instead be waiting for that outcome.
        """
        items = (one for one in self._replay.scopes if one is not scope and not one.open_calls)
        if any(scope in one.lineage() for one in items) and self._replay.is_rollback_unreached():
            self._held_since = min(self._held_since, time.monotonic())
            return time.monotonic() < self._held_since + LINGER_SECONDS
        self._held_since = math.inf
        return False

    def _adopt_timers(self) -> bool:
        """Takes over the timers that can race with a call. Returns whether another has fired."""
        for timer, call in list(self._timers.items()):
            if not call.is_live:
                del self._timers[timer]
                call.scope.open_calls.pop(call, None)
                call.abandon()
        for scope in [one for one in self._replay.scopes if one.timers]:
            timers = [one for one in scope.timers if one not in self._timers]
            has_call = any(one.kind != pb.CALL_KIND_TIMER for one in scope.open_calls)
            # Without an open call, any timer but a sleep and its timeouts belongs to I/O.
            is_asleep = any(one.is_sleep and one.is_in_order for one in scope.timers)
            for timer in timers if self._replay.reached else ():
                is_racing = has_call or (is_asleep and timer.is_in_order)
                if is_racing and not (timer.handle.cancelled() or timer.task.done()):
                    call = self._timers[timer] = TimerCall(self._replay, scope, timer)
                    call.open()
            if due := [one for one in timers if one.is_due and one not in self._timers]:
                min(due, key=lambda one: one.handle.when()).fire()
                self._on_activity()
                return True
        return False

    def _advance_waits(self) -> None:
        replay, journal = self._replay, self._journal
        if not journal.is_durable:
            journal.after(self._on_change)
            return
        # A wait has no wake time until its own callback has run.
        if journal.defer(self._on_change):
            return
        # Only a response shows that no event has arrived, and no child has finished, before a time.
        is_racing = any(call.needs_refresh for call in replay.waiting)
        known_ms = journal.state.now_ms if is_racing else journal.now_ms()
        times = [(at, one) for one in replay.waiting if (at := one.due_at_ms(known_ms)) is not None]
        if times:
            # The earliest may cancel the others, so they wait for its turn.
            _, call = min(times, key=lambda pair: pair[0])
            del replay.waiting[call]
            replay.busy.add(call)
            call.wake()
            self._set_alarm(journal.now_ms())
            return
        timers = [one for one in replay.waiting if isinstance(one, TimerCall)]
        is_waiting = len(timers) < len(replay.waiting) or (timers and self._run.is_strict)
        must_end = (is_waiting or journal.is_rolling_back) and self._is_idle()
        is_long = any(
            one.timer.is_sleep and one.remaining_ms() > SHORT_BACKOFF_MS for one in timers
        )
        for timer in timers if must_end or is_long else ():
            timer.persist()
        if must_end and replay.waiting:
            replay.suspend()
        elif must_end:
            self._run.close()
        else:
            self._set_alarm(journal.now_ms())

    def _is_idle(self) -> bool:
        replay = self._replay
        if replay.busy or not all(scope.open_calls for scope in replay.scopes):
            self._idle_since = math.inf
            return False
        self._idle_since = min(self._idle_since, time.monotonic())
        unexplained = [one for one in replay.scopes if self._run.loop and _may_do_io(one)]
        if any(
            all(isinstance(one, TimerCall) for one in scope.open_calls) for scope in unexplained
        ):
            return False
        linger_seconds = STRICT_LINGER_SECONDS if self._run.is_strict else LINGER_SECONDS
        return not unexplained or time.monotonic() >= self._idle_since + linger_seconds

    def _set_alarm(self, now_ms: int) -> None:
        if self._run.is_closed or not (self._replay.waiting or self._journal.is_rolling_back):
            return
        times = (at for call in self._replay.waiting if (at := call.wake_at_ms) is not None)
        seconds = min(((at - now_ms) / 1000 for at in times), default=math.inf)
        # An overdue timeout waits for a refresh.
        seconds = min(max(seconds, 0.002), MAX_ALARM_SECONDS)
        if time.monotonic() + seconds < self._alarm_at:
            self._alarm_at = time.monotonic() + seconds
            Context().run(self._run.connection.background.start, self._ring(seconds))

    # The remaining methods run in the background loop.

    async def _ring(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        with self._run.lock:
            self._alarm_at, now_ms = math.inf, self._journal.now_ms()
            calls = [one for one in self._replay.waiting if one.needs_refresh]
            is_overdue = any(
                Call.due_at_ms(one, now_ms) is not None for one in self._replay.waiting
            )
            is_stale = is_overdue or time.monotonic() >= self._refreshed_at + REFRESH_SECONDS
            must_refresh = calls and is_stale and self._journal.is_durable
        if must_refresh and self._refreshed_at < math.inf and not self._run.is_closed:
            self._refreshed_at = math.inf
            await self._refresh(calls)
            self._refreshed_at = time.monotonic()
        self._on_change()

    async def _refresh(self, calls: list[Call]) -> None:
        try:
            await self._journal.sync([call.record for call in calls])
        except TaskmeshError as error:
            self._journal.give_up(error)
        if self._journal.state.HasField("stop") and not self._run.is_closed:
            self._journal.obey(self._journal.state.stop)


def _may_do_io(scope: Scope) -> bool:
    """Whether one of its tasks waits for something other than a call or another of its tasks."""
    branches = [one for one in scope.tasks if not one.done()]
    explained = {call.task for call in scope.open_calls}
    explained.update(waiter for branch in branches for waiter in branch.waiters.values())
    return not explained.issuperset([scope.owner, *branches])
