"""Makes a replay follow its record, although timers and I/O could change the order of events.

1. Outcomes, timers and task completions reach the handler in their recorded order. A timer that
   had fired fires at its recorded position, and one that had not is held back.
2. New work waits until the handler has repeated the whole record.
3. If an entry never occurs, the code has changed, and later events overtake it. That is allowed,
   unless it was a call that followed a race, and its branch now does something new instead.
4. A step's last error is sticky if the record continues with calls that the handler has not
   repeated. The step does not run again, and if the error has lost its class, no new work may
   follow it.

Threads have timers that the SDK cannot see. Their outcomes also keep the recorded order, and if
the handler still does something new, it is replayed with its steps at their original pace.
"""

from __future__ import annotations

import asyncio
import heapq
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from .branches import MAX_UNLISTED, Branch, Timer
from .call_record import WAIT_LIMIT_SECONDS, Call, CallRecord, Entry
from .gen.steps_pb2 import STEP_KIND_RUN, STEP_KIND_SLEEP, STEP_STATUS_WAITING, Suspension
from .idleness import Idleness, is_in_io
from .run import Run, current_branch
from .step_failures import Failure, StepFailures
from .step_log import RESERVED_PREFIX, StepLog, Stored
from .timeouts import Timeouts
from .turns import END_OF_REPLAY, UNRECORDED_RANK, Turn, Turns

#: Makes the steps of threads take their original time in later replays.
PACED_MARKER = f"{RESERVED_PREFIX}paced"
#: How long a replay waits for a stored step that has no entry, while the handler may be busy.
STEP_WAIT_LIMIT_SECONDS = 5.0
#: How long a thread waits for an entry while no other thread has an open call.
THREAD_WAIT_LIMIT_SECONDS = 1.0
#: Between two steps or waits, further timers and tasks are recorded only if they are listed.
MAX_EVENTS_BETWEEN_CALLS = 1_000
#: After this many, races without a step or wait are stored only before the next step or wait.
MAX_SUBMISSION_MARKERS = 100


class Replay:
    """Safe to use from any thread."""

    def __init__(self, run: Run, log: StepLog, failures: StepFailures) -> None:
        self._run, self._log, self._failures = run, log, failures
        self.record = CallRecord(run, log)
        self.turns = Turns(run, self)
        #: The calls whose outcomes have not reached the handler.
        self.open: set[Call] = set()
        #: The futures on which branches await their turns.
        self.waiting: set[asyncio.Future[None]] = set()
        #: The number of durable timers that have fired since the handler's last call.
        self.idle_wakes = 0
        #: The latest outcome of a call, if it is an error.
        self.latest_error: Failure | None = None
        #: By call, the replayed error just before it, if that has lost its class or an attribute.
        self._changed_errors: dict[Call, Failure] = {}
        #: Whether the handler is reacting to the error of a step or asyncio task.
        self.follows_error = False
        #: The position of the latest stored outcome of a step that has reached the handler.
        self._last_step = -1.0
        self._is_read = False
        #: By the monotonic clock: when the replay, or its last late branch, started.
        self._started_at = time.monotonic()
        #: Whether this run has gone beyond the record.
        self._is_live = False
        #: The entries that this run has not repeated, by key and in order.
        self._missing: dict[str, Entry] = {}
        self._queue: list[tuple[float, str]] = []
        #: Entries that are overdue, and that the replay no longer waits for.
        self._abandoned: dict[str, Entry] = {}
        #: Whether a branch that awaits a lock is known to be stuck, as it is in a probe.
        self._was_overdue = run.is_probe
        #: Missing calls that had followed a race, and that a later event has overtaken.
        self._overtaken: dict[str, Entry] = {}
        self._events_since_call = self._submission_markers = 0
        #: Unrecorded timers and tasks that finished during the replay, such as a library's retries.
        self._tentative: list[tuple[str, Branch, bool]] = []
        self._timeouts = Timeouts()
        #: The tasks that wait for their turns to finish, and the delivery of the last that has.
        self._finished_tasks: set[str] = set()
        self._last_delivery = -1
        self._progress = threading.Condition(run.lock)

    def read(self) -> None:
        """Has no effect until the log of a resumed task is loaded."""
        with self._run.lock:
            if self._is_read or (self._run.assigned.resumed and not self._log.is_loaded):
                return
            self._is_read = True
            self.record.read()
            self._missing = dict(self.record.entries)
            # Earlier SDKs kept no record, so the positions of the steps serve as entries.
            first = min((entry.rank for entry in self._missing.values()), default=END_OF_REPLAY)
            for stored in self._log.results():
                if stored.position < first:
                    key = self.record.first_key(f"step {stored.step.name!r}")
                    self._missing.setdefault(
                        key, Entry(key, stored.position, STEP_WAIT_LIMIT_SECONDS)
                    )
            self._queue = sorted((entry.rank, key) for key, entry in self._missing.items())
            if not self._run.branches.is_closed:
                self._run.branches.sequencer = self

    # Calls

    @contextmanager
    def call(self, label: str) -> Iterator[Call]:
        """Encloses a step or wait."""
        with self._run.lock:
            call = self._begin(label)
            self._events_since_call = 0
            self.open.add(call)
            self._run.branches.unlisted[call.key] = None
            for branch in call.branch.lineage():
                branch.open_calls += 1
            if not call.is_alone and self._first_missing() is None:
                self._add_call(call)
        is_cancelled = False
        try:
            yield call
        except asyncio.CancelledError:
            is_cancelled = True
            raise
        finally:
            self._close(call, is_cancelled)

    def submission(self, label: str) -> str:
        """A submission cannot be held back, because the mesh may have it from an earlier run.

        Returns why the replay has diverged if the child turns out to be new, or "".
        """
        with self._run.lock:
            call = self._begin(label)
            if self.record.knows(call.start_key) or self._run.is_probe:
                return ""
            if divergence := self._divergence(call, has_caught_up=call.is_alone):
                return divergence
            branches = self._run.branches
            has_native_race = (
                self.record.has_unstored or self._tentative or branches.has_cancelled_timeout
            )
            if not (self.open or self.record.has_unstored_calls):
                if not has_native_race or self._submission_markers == MAX_SUBMISSION_MARKERS:
                    return ""
                self._submission_markers += 1
            if not branches.is_closed:
                self._add_call(call)
                self.store()
            return ""

    async def await_call_order(self, label: str) -> None:
        """Returns when the next call with this label is due, for calls whose order matters."""
        if self.record.entries and not self._is_alone:
            entry = self.record.entries.get(f"+{self.record.next_key(label)}")
            await self._await_turn(
                entry.rank if entry else END_OF_REPLAY, lambda: None, entry is None
            )

    async def admit(self, call: Call, is_started: bool) -> None:
        """Returns when a call without a stored outcome may take effect.

        :param is_started: whether the log has the start of the wait
        """
        self._discard(call.key)
        is_known = self.record.knows(call.start_key) or self.record.knows(call.key)
        if is_started and not is_known and self._first_missing() is not None:
            return
        if not is_started and self._run.assigned.resumed and not self._is_sequential(call):
            # A call that had lost a race is cancelled again before it can start.
            await self._await_turn(END_OF_REPLAY, lambda: None, is_added=not is_known)
        self._start(call, is_started)

    def admit_blocking(self, call: Call, is_started: bool) -> None:
        self._discard(call.key)
        if is_started:
            return
        self._catch_up_blocking()
        self._start(call, is_started)

    def _catch_up_blocking(self) -> None:
        missed = self._block_until_rank(END_OF_REPLAY)
        if missed and not (missed.is_optional or self._is_paced or self._run.is_probe):
            self._log.append_marker(PACED_MARKER)
            self._run.suspend(Suspension(snooze_ms=0))

    async def deliver(self, call: Call, rank: float | None) -> None:
        """Returns when the outcome may reach the handler.

        :param rank: applies if the record lacks the call. None for an outcome of this run
        """
        if self._is_sequential(call):
            self._mark_delivered(call, rank)
            if rank is not None and rank < END_OF_REPLAY:
                self._discard_steps_before(rank)
        elif rank is not None and rank >= UNRECORDED_RANK and self._is_only_unrecorded_call(call):
            return
        elif rank is None and not call.is_admitted and call.key in self.record.listed:
            await self._await_turn(_after_record(), partial(self._mark_delivered, call, None))
        else:
            await self._await_turn(
                self._rank(call.key, rank), partial(self._mark_delivered, call, rank)
            )

    def deliver_blocking(self, call: Call, rank: float | None, stored: Stored | None) -> None:
        if stored and self._is_paced and threading.current_thread() is not self._run.thread:
            took_ms = stored.step.finished_at_ms - stored.step.started_at_ms
            self._run.ended.wait(took_ms / 1000)
        if rank is not None and self.record.knows(call.key):
            self._block_until_rank(self._rank(call.key, rank) or 0)
        self._mark_delivered(call, rank)

    def on_received(self, outcome: object) -> None:
        """The handler receives the outcome of a step."""
        with self._run.lock:
            self.latest_error = outcome if isinstance(outcome, Failure) else None
            self.follows_error = self.latest_error is not None
            if isinstance(outcome, Failure | Stored):
                self._last_step = max(self._last_step, outcome.position or 0)

    def store(self) -> None:
        """Appends what has happened to the log's markers."""
        with self._run.lock:
            self.record.store()

    def void(self, calls: list[Call], error: BaseException | None) -> None:
        """Voids these outcomes, and the timeouts that the handler has raised again as `error`."""
        with self._run.lock:
            raised = [] if error is None else self._timeouts.raised_as(error, not calls)
            keys = [timeout.timer.key for timeout in raised]
            calls = calls + [call for timeout in raised for call in timeout.cancelled]
            keys += [key for one in calls for key in (one.key, one.start_key, one.branch.key)]
            self.record.void(keys)

    def _begin(self, label: str) -> Call:
        branch = self._run.branches.current()
        is_alone = self._is_alone and not self.open and not self._run.branches.unlisted
        call = Call(label, self.record.next_key(label), branch, branch.has_raced, is_alone)
        if self.latest_error is not None and self.latest_error.is_distinguishable_copy:
            self._changed_errors[call] = self.latest_error
        self.record.counts[label] += 1
        branch.has_cancelled = False
        for timer in branch.timeouts.values():
            timer.calls += 1
        self.idle_wakes = 0
        self._restore_abandoned(call.key)
        self._mark_repeated(call.start_key)
        if call.start_key in self.record.entries:
            self._drop_tentative(call)
        if self._overtaken and (entry := self.record.entries.get(call.start_key)):
            # The branch has rejoined its record, so a deploy has only removed those calls.
            for missed in self._overtaken_in(call):
                if missed.rank < entry.rank:
                    del self._overtaken[missed.key]
        return call

    def _close(self, call: Call, is_cancelled: bool) -> None:
        with self._run.lock:
            self.open.discard(call)
            if not is_cancelled:
                self._run.branches.unlisted.pop(call.key, None)
            for branch in call.branch.lineage():
                branch.open_calls -= 1
                branch.has_cancelled |= is_cancelled
            if is_cancelled and self._timeouts.current is not None:
                self._timeouts.current.cancelled.append(call)

    def _start(self, call: Call, is_started: bool) -> None:
        with self._run.lock:
            is_new = not is_started and not self.record.knows(call.start_key)
            if is_new and (divergence := self._divergence(call, has_caught_up=True)):
                self._run.diverge(divergence)
            call.is_admitted = not is_started
            self._is_live |= call.is_admitted
            if not call.is_alone or self.record.has_unstored or self._tentative:
                self._add_call(call)
            if not is_started:
                self.store()

    def _add_call(self, call: Call) -> None:
        if not call.is_recorded and call.start_key not in self.record.entries:
            call.is_recorded = self.record.has_unstored_calls = True
            self._commit_tentative()
            self.record.add_call(call)

    def _mark_delivered(self, call: Call, rank: float | None) -> None:
        with self._run.lock:
            is_known = self.record.knows(call.key)
            is_replayed = rank is not None and (
                call.key in self.record.entries or (rank < END_OF_REPLAY and not is_known)
            )
            self._mark_repeated(call.key)
            self._timeouts.current = self.latest_error = None
            self.follows_error = False
            if is_replayed:
                self._drop_tentative(call)
            is_listed = call.key not in self._run.branches.unlisted
            if not is_replayed and (is_known or is_listed or not call.is_alone):
                self._add(call.key)

    def _divergence(self, call: Call, has_caught_up: bool) -> str:
        """Why a new call may be on the wrong side of an error or race. Empty if it is not.

        :param has_caught_up: whether the other branches have had time to repeat their calls
        """
        if (failure := self._changed_errors.get(call)) and (
            self._failures.lacks_next_call(failure)
            or (has_caught_up and not failure.next_call and self._lacks_later_calls(failure, call))
        ):
            return (
                f"the error of step {failure.step!r} cannot be restored with its class and all its "
                f"attributes, and this replay reached {call.label} instead of the calls that had "
                "followed it. Define and import the class at module level, or catch the error "
                "inside the step"
            )
        for missed in self._overtaken_in(call):
            return (
                f"an earlier run reached {missed.race and missed.race[0]} while other steps or "
                f"waits were unfinished, but this replay reached {call.label} instead. "
                "Restore the earlier code, or cancel the task and submit it again"
            )
        return ""

    def _overtaken_in(self, call: Call) -> list[Entry]:
        """Those of the call's branch, its ancestors and its descendants."""
        lineage = [branch.key for branch in call.branch.lineage()]
        return [
            entry
            for entry in self._overtaken.values()
            if entry.race and (entry.race[1][0] in lineage or lineage[0] in entry.race[1])
        ]

    @property
    def _is_alone(self) -> bool:
        """Whether the caller is the handler itself, with no other task or timer."""
        branches = self._run.branches
        is_handler = current_branch() is (self._run.owner or self._run.thread)
        return is_handler and len(branches.tasks) <= 1 and not branches.timers

    @property
    def is_only_branch(self) -> bool:
        """Like `_is_alone`, for a caller that has an open call."""
        return self._is_alone and len(self.open) == 1

    def _is_only_unrecorded_call(self, call: Call) -> bool:
        """A wait that was the handler's only call has no entry, however early it ended."""
        is_handler = current_branch() is self._run.owner
        return is_handler and len(self.open) == 1 and not self._is_recorded(call)

    def _is_recorded(self, call: Call) -> bool:
        return call.is_recorded or self.record.knows(call.key)

    def _is_sequential(self, call: Call) -> bool:
        is_alone = call.is_alone and len(self.open) == 1 and self._is_alone
        return is_alone and not self.record.knows(call.key)

    @property
    def _is_paced(self) -> bool:
        return self._log.has(PACED_MARKER)

    # Errors that the handler has moved past

    async def sticky_error(self, step: str) -> Failure | None:
        """Returns the stored error that takes the place of another call of the step."""
        if self._find_sticky_error(step) and not self._is_alone:
            await self._await_turn(END_OF_REPLAY, lambda: None, is_added=True)
        return self._find_sticky_error(step)

    def sticky_error_blocking(self, step: str) -> Failure | None:
        if self._find_sticky_error(step):
            self._catch_up_blocking()
        return self._find_sticky_error(step)

    def record_retries(self) -> None:
        """Call it before a nested step, which would otherwise look like a fallback."""
        with self._run.lock:
            retries = [one for one in self.open if self.record.counts[one.label] > 1]
            for call in retries:
                if call.is_alone and not call.is_recorded:
                    self._add_call(call)
                    self.store()

    def _find_sticky_error(self, step: str) -> Failure | None:
        with self._run.lock:
            failure = self._failures.last_outcome(step)
            if failure is None or failure.call is None:
                return None
            key = self.record.next_key(failure.call.label)
            if self.record.knows(key) or self.record.knows(f"+{key}"):
                return None
            lacks_next_call = self._failures.lacks_next_call(failure)
            return failure if lacks_next_call or self._lacks_later_calls(failure) else None

    def _lacks_later_calls(self, failure: Failure, own_call: Call | None = None) -> bool:
        """Whether the record continues after the error with calls that this run has not made."""
        position = failure.position or 0
        for entry in (*self._missing.values(), *self._abandoned.values()):
            if entry.key.startswith("+") and entry.rank > position and not entry.is_optional:
                return True
        for stored in self._log.unreached_after(position):
            # A replay never reaches the steps inside a step that has finished or not yet restarted.
            may_be_nested = stored.position < self._last_step or bool(self.open - {own_call})
            if stored.step.kind != STEP_KIND_RUN or not may_be_nested:
                return not self.is_retried_before(stored.position)
        return False

    def is_retried_before(self, position: int) -> bool:
        """Whether an error or timeout before the position is void, so that the path may differ."""
        return self.record.first_voided < position or self._failures.is_void_before(position)

    # Timers and tasks

    def may_fire(self, timer: Timer) -> bool:
        """A timer that had not fired must not replace the error that a probe withholds."""
        return not self._run.is_probe or timer.key not in self.record.listed

    def release(self) -> None:
        self.turns.release()

    def timer_set(self, timer: Timer) -> None:
        self._restore_abandoned(timer.key)
        sleep = self._log.find(self.record.sleep_name_of(timer.key), STEP_KIND_SLEEP)
        if entry := self.record.entries.get(timer.key):
            # Nothing can hold back I/O, so the timeout that had interrupted it cannot wait either.
            is_urgent = None if entry.calls is None else partial(self._is_in_io, timer, entry.calls)
            self._queue_timer(timer, entry.rank, is_urgent)
        elif sleep and sleep.step.status != STEP_STATUS_WAITING and self.may_fire(timer):
            self._queue_timer(timer, UNRECORDED_RANK + sleep.step.wake_at_ms)
        elif sleep and self._log.assigned_at_ms is not None:
            remaining = (sleep.step.wake_at_ms - self._log.assigned_at_ms) / 1000
            timer.shorten(self._run.started_at + remaining - time.monotonic())
        self._run.notify_changed()

    def timer_due(self, timer: Timer) -> None:
        if timer.key in self.record.entries or not self.may_fire(timer):
            return
        if timer.key in self.record.listed:
            self._queue_timer(timer, _after_record())
        elif self._needs_ordering(timer):
            self._queue_timer(timer, None)
        else:
            self._fire(timer)

    async def task_finished(self, branch: Branch) -> None:
        self._restore_abandoned(key := branch.key)
        if not (self.record.knows(key) or self._needs_ordering(None)):
            self._record_event(key, branch)
            return
        is_delivered = False

        def deliver() -> None:
            nonlocal is_delivered
            is_delivered = True
            is_simultaneous = self._last_delivery == self.turns.deliveries
            self._last_delivery = self.turns.deliveries
            self._record_event(key, branch, is_simultaneous=is_simultaneous)

        rank = self._rank(key, 0) if self.record.knows(key) else None
        self._finished_tasks.add(key)
        try:
            await self._await_turn(rank, deliver, is_task_end=True)
        except asyncio.CancelledError:
            # The task has done its work, so only a replay of its cancellation discards the result.
            if rank is not None and key not in self.record.entries and not is_delivered:
                raise
            if not is_delivered:
                self._record_event(key, branch)
        finally:
            self._finished_tasks.discard(key)

    def _needs_ordering(self, timer: Timer | None) -> bool:
        return (
            bool(self.open) or self._run.branches.may_decide_race(timer) or not self.turns.is_empty
        )

    def _queue_timer(
        self, timer: Timer, rank: float | None, is_urgent: Callable[[], bool] | None = None
    ) -> None:
        fire = partial(self._fire, timer)
        self.turns.add(rank, Turn(timer.loop, fire, lambda: timer.is_finished, is_urgent=is_urgent))

    def _is_in_io(self, timer: Timer, calls: int) -> bool:
        """Whether the timer's task awaits I/O, after this many calls under the timer."""
        branch = timer.branch
        if timer.key not in branch.timeouts or timer.calls < calls:
            return False
        if any(call.branch is branch for call in self.open):
            return False
        return is_in_io(branch.task, self._run.branches, self.waiting)

    def _fire(self, timer: Timer) -> None:
        with self._run.lock:
            if timer.key not in self.record.entries and self._is_in_io(timer, 0):
                self.record.record_interruption(timer.key, timer.calls)
            self.idle_wakes += self._log.has(self.record.sleep_name_of(timer.key), STEP_KIND_SLEEP)
            self._record_event(timer.key, timer.branch, timer)
            self._timeouts.on_fire(timer)
        timer.fire()
        self._run.notify_changed()

    def _record_event(
        self, key: str, branch: Branch, timer: Timer | None = None, is_simultaneous: bool = False
    ) -> None:
        with self._run.lock:
            self._mark_repeated(key)
            is_error = timer is None and branch.has_failed
            self.follows_error = is_error or (is_simultaneous and self.follows_error)
            if is_error or (timer is not None and not timer.is_sleep):
                self._failures.on_interruption()
            if key in self.record.entries:
                return
            branches = self._run.branches
            self._events_since_call += 1
            is_listed = key in self.record.listed or key not in branches.unlisted
            fits = self._events_since_call <= MAX_EVENTS_BETWEEN_CALLS and (
                bool(self.open) or len(branches.unlisted) <= MAX_UNLISTED
            )
            if not (is_listed or (fits and (self.open or branches.may_decide_race(timer)))):
                return
            if is_listed or self._is_live or self._first_missing() is None:
                self._add(key, bool(self.open), is_simultaneous)
            else:
                self._tentative.append((key, branch, is_simultaneous))

    def _drop_tentative(self, call: Call) -> None:
        """The branch is still on its recorded path, so its earlier events decided nothing new."""
        self._tentative = [one for one in self._tentative if call.branch not in one[1].lineage()]

    def _commit_tentative(self) -> None:
        for index, (key, _, is_simultaneous) in enumerate(self._tentative):
            self.record.add(key, is_simultaneous and index > 0)
        self._tentative = []

    def _add(self, key: str, involves_call: bool = True, is_simultaneous: bool = False) -> None:
        self.record.add(key, is_simultaneous)
        self.record.has_unstored_calls |= involves_call

    # The order of events

    def _rank(self, key: str, rank: float | None) -> float | None:
        if rank is None:
            return None
        if entry := self.record.entries.get(key):
            return entry.rank
        is_late = key in self.record.listed and rank < END_OF_REPLAY
        return rank + END_OF_REPLAY + 1 if is_late else rank

    async def _await_turn(
        self,
        rank: float | None,
        deliver: Callable[[], None],
        is_added: bool = False,
        is_task_end: bool = False,
    ) -> None:
        loop = asyncio.get_running_loop()
        ready: asyncio.Future[None] = loop.create_future()

        def resume() -> None:
            deliver()
            ready.set_result(None)

        self.waiting.add(ready)
        self.turns.add(rank, Turn(loop, resume, ready.done, is_added, is_task_end))
        try:
            await ready
        finally:
            self.waiting.discard(ready)
            self.turns.schedule()
            self._run.notify_changed()

    def _block_until_rank(self, rank: float) -> Entry | None:
        """Blocks a thread until the entries before the rank have occurred. Returns one that has
        not.
        """
        if asyncio._get_running_loop():
            return None
        with self._run.working(), self._progress:
            missed, since, last = None, 0.0, None
            while (entry := self._first_missing()) is not None and entry.rank < rank:
                if entry is not last:
                    since, last = time.monotonic(), entry
                is_new = rank == END_OF_REPLAY and not self._is_paced
                is_quick = is_new or len(self.open) <= 1 or self._run.is_probe
                wait_limit_seconds = (
                    THREAD_WAIT_LIMIT_SECONDS if is_quick else entry.wait_limit_seconds
                )
                remaining = self._run.time_limit(since, wait_limit_seconds) - time.monotonic()
                if entry.key not in self.record.entries:
                    self._discard(entry.key)
                elif remaining > 0 and not self._run.ended.is_set():
                    self._progress.wait(min(remaining, THREAD_WAIT_LIMIT_SECONDS))
                else:
                    missed = entry
                    self.overtake(rank, is_added=rank == END_OF_REPLAY, is_overdue=True)
            return missed

    def _mark_repeated(self, key: str) -> None:
        self._overtaken.pop(key, None)
        if key in self._abandoned:
            self._restore_abandoned(key)
        self._discard(key)

    def _restore_abandoned(self, key: str) -> None:
        """A branch that was only late, perhaps behind a semaphore, keeps its recorded order."""
        if not self._abandoned or not self.record.knows(key):
            return
        with self._run.lock:
            if key in self._abandoned:
                self._started_at = time.monotonic()
            since = self.record.listed.get(key)
            since = int(self.record.entries[key].rank) if since is None else since
            for entry in [one for one in self._abandoned.values() if one.rank >= since]:
                self._missing[entry.key] = self._abandoned.pop(entry.key)
                heapq.heappush(self._queue, (entry.rank, entry.key))

    def _discard(self, key: str) -> None:
        with self._progress:
            self._abandoned.pop(key, None)
            if self._missing.pop(key, None) is not None:
                self._progress.notify_all()
                self.turns.schedule()

    def _discard_steps_before(self, rank: float) -> None:
        """Drops the placeholder entries of steps that will not recur, such as nested ones."""
        with self._run.lock:
            while (entry := self._first_missing()) and entry.rank < rank:
                if entry.key in self.record.entries:
                    break
                self._discard(entry.key)

    def _first_missing(self) -> Entry | None:
        while self._queue and self._queue[0][1] not in self._missing:
            heapq.heappop(self._queue)
        return self._missing[self._queue[0][1]] if self._queue else None

    def deadline_before(self, rank: float, since: float) -> float | None:
        entry = self._first_missing()
        if entry is None or entry.rank > rank:
            return None
        group = self.record.groups.get(rank, ())
        is_ready = all(key in self._finished_tasks or key not in self._missing for key in group)
        if entry.rank == rank and is_ready:
            return None
        remaining = self._started_at + entry.wait_limit_seconds - since
        return self._run.time_limit(
            since, max(remaining, min(entry.wait_limit_seconds, WAIT_LIMIT_SECONDS))
        )

    def is_stalled(self, is_added: bool) -> bool:
        run, record = self._run, self.record
        # An unknown timer may lead to the entry, unless it may be the timeout of new work.
        if not (is_added or self._is_live) and not all(map(record.knows, run.branches.timers)):
            return False
        if run.is_working:
            return False
        idleness = Idleness(run.branches, self.waiting.union(run.parked))
        return idleness.is_proven or (self._was_overdue and not idleness.has_io)

    def may_follow_added(self) -> bool:
        """Otherwise, the new call may belong to a branch that is about to lose its race."""
        entry, waits = self._first_missing(), self.waiting.union(self._run.parked)
        is_required = entry is not None and not entry.is_optional
        return is_required and Idleness(self._run.branches, waits).is_proven

    def overtake(self, rank: float, is_added: bool, is_overdue: bool) -> None:
        for entry in [one for one in self._missing.values() if one.rank < rank]:
            if entry.race and not entry.is_optional and not is_added:
                self._overtaken[entry.key] = entry
            if is_overdue:
                self._discard(entry.key)
                if entry.key in self.record.entries:
                    self._abandoned[entry.key] = entry
        if is_overdue:
            self._was_overdue = True
            self._discard_steps_before(END_OF_REPLAY)


def _after_record() -> float:
    """The rank of an event that occurs now, and that the recorded runs waited for but never saw."""
    return UNRECORDED_RANK + time.time() * 1000
