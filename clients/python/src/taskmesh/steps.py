"""Records a handler's steps and waits, and replays those of earlier runs."""

from __future__ import annotations

import asyncio
import json
import random
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

from .branches import Branches
from .call_record import CallRecord
from .durable_timers import DurableTimers
from .errors import NonRetryableError, warn_once
from .gen.steps_pb2 import (
    STEP_KIND_EVENT,
    STEP_KIND_RUN,
    STEP_KIND_SLEEP,
    STEP_STATUS_WAITING,
    StepKind,
    Suspension,
)
from .gen.steps_pb2 import Step as StoredStep
from .run import Run, Scope, current_branch, step_scope
from .step_failures import Failure, StepFailures
from .step_function import call_async, call_blocking
from .step_log import ORDER_PREFIX, RESERVED_PREFIX, StepLog, Stored, Write
from .step_options import Step, retry_delay_ms
from .step_values import step_json, step_result
from .turns import END_OF_REPLAY, UNPOSITIONED, Turns
from .values import MismatchError, annotation_of, restore

NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,256}")
#: A backoff up to this long keeps its slot.
SHORT_BACKOFF_MS = 1_000
WAIT_AGAIN = (
    "to wait repeatedly, start await_for_event once, without a timeout, with asyncio.create_task, "
    "and race that task against asleep with asyncio.wait"
)

Outcome = Failure | Stored | Write


class Draining(Exception):
    """Leaves a step that has not started, so that its branch can suspend outside of it."""


class Steps:
    """A step inside another step takes no turn and stores no error, as a replay skips it."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self.log = StepLog(run)
        self.failures = StepFailures(run, self.log)
        self.turns = Turns()
        self.calls = CallRecord(run, self.log)
        self.timers = DurableTimers(run, self.log, self.turns, self._sleep_for_timer)
        run.durable_timers, run.record_timer = self.timers.bound, self._record_timer
        #: The type of the last child without a key that each branch has created.
        self.new_children: dict[object, str] = {}
        #: The branch that has used each name.
        self._used: dict[tuple[int, str], object] = {}
        #: Steps and waits whose outcome has not reached the handler.
        self._pending = 0
        #: The name of the last stored outcome that had its turn.
        self._last_outcome = ""
        #: By the monotonic clock: until when waits let slower branches catch up with the replay.
        self._catch_up_until: float | None = None

    def step(self, step: Step, call: Callable[[], Any]) -> Any:
        try:
            return self._retrying(step, call)
        except Draining:
            self._run.suspend(Suspension(snooze_ms=0))

    async def astep(self, step: Step, call: Callable[[], Any]) -> Any:
        with suppress(Draining):
            return await self._aretrying(step, call)
        await self._run.asuspend(Suspension(snooze_ms=0))

    def _retrying(self, step: Step, call: Callable[[], Any]) -> Any:
        annotation, attempt = annotation_of(call, "return"), 1
        while isinstance(outcome := self._attempt(step, call, annotation), Failure):
            name, delay_ms = self._backoff(step, attempt, outcome)
            if name:
                self.wait(STEP_KIND_SLEEP, name, delay_ms, is_internal=True)
            else:
                with self._run.working():
                    self.prepare()
                    time.sleep(delay_ms / 1000)
            attempt += 1
        return step_result(step.name, outcome.step.value, annotation)

    async def _aretrying(self, step: Step, call: Callable[[], Any]) -> Any:
        annotation, attempt = annotation_of(call, "return"), 1
        while isinstance(outcome := await self._aattempt(step, call, annotation), Failure):
            name, delay_ms = self._backoff(step, attempt, outcome)
            if name:
                await self.await_(STEP_KIND_SLEEP, name, delay_ms, is_internal=True)
            else:
                with self._run.working():
                    await self.aprepare()
                    await asyncio.sleep(delay_ms / 1000)
            attempt += 1
        return step_result(step.name, outcome.step.value, annotation)

    def _attempt(self, step: Step, call: Callable[[], Any], annotation: Any) -> Outcome:
        name = step.name
        with self._inside(name) as key:
            is_nested = not key
            self.prepare()
            outcome: Outcome | None = self._replay(name)
            if outcome is None:
                self._stop_if_draining(is_nested)
                began = time.monotonic()
                try:
                    text = step_json(name, call_blocking(step, call), annotation)
                    outcome = self.log.append(name, text, elapsed_ms(began))
                    self._run.run(self.log.flush(outcome))
                except Exception as error:
                    outcome = Failure(name, error)
            self.calls.withhold(key)
            return self._deliver(outcome, is_nested)

    async def _aattempt(self, step: Step, call: Callable[[], Any], annotation: Any) -> Outcome:
        with self._inside(step.name, can_hold=True) as key:
            is_nested = not key
            await self.aprepare()
            outcome: Outcome | None = self._replay(step.name)
            if outcome is None:
                if self.calls.is_held(key):
                    await self.calls.awithhold(key)
                    await self.aprepare()
                if self._run.assigned.resumed and not is_nested:
                    # A step that lost a race is cancelled again before it can start.
                    await self.turn(END_OF_REPLAY)
                self._stop_if_draining(is_nested)
                outcome = await self._execute(step, call, annotation)
            if not is_nested:
                await self.calls.awithhold(key)
                await self.turn(outcome.position)
            return self._deliver(outcome, is_nested)

    def _stop_if_draining(self, is_nested: bool) -> None:
        """Hands the task back before a step that the shutdown might cut off."""
        if not is_nested and self._run.is_draining():
            raise Draining

    def _backoff(self, step: Step, attempt: int, failure: Failure) -> tuple[str, int]:
        """Returns the name of a durable sleep, or "" to keep the slot, and the delay in ms.

        Raises the step's error if it has no attempt left.
        """
        is_nested, is_replayed = step_scope.get() is not None, bool(failure.id)
        delay_ms = retry_delay_ms(step, attempt, failure.error, random.random())
        if delay_ms is None:
            failure.is_final = step.max_attempts is not None
            raise failure.error
        if is_nested:
            return "", delay_ms
        self.failures.commit()
        name = f"{RESERVED_PREFIX}backoff:{failure.id}"
        if self.log.find(name, STEP_KIND_SLEEP):
            return name, delay_ms
        # Only a run that was interrupted before its backoff has no later outcome of the step.
        if is_replayed and (self.log.has(step.name) or self.failures.has_next(step.name)):
            return "", 0
        return name if delay_ms > SHORT_BACKOFF_MS else "", delay_ms

    def wait(
        self, kind: StepKind, name: str, duration_ms: int | None, is_internal: bool = False
    ) -> StoredStep:
        """Returns the finished wait, or suspends the task."""
        with self._waiting(kind, name, is_internal) as key:
            self.prepare()
            if (stored := self._find(name, kind)) is None:
                self._run.run(self.log.flush(self.log.append(name, "", duration_ms, kind)))
            elif stored.step.status != STEP_STATUS_WAITING:
                self.calls.withhold(key)
                return stored.step
            self._run.suspend(_suspension(kind, name))

    async def await_(
        self, kind: StepKind, name: str, duration_ms: int | None, is_internal: bool = False
    ) -> StoredStep:
        with self._waiting(kind, name, is_internal) as key:
            await self.aprepare()
            self.timers.restore(key)
            return await self._park(kind, name, duration_ms, key)

    async def _park(
        self, kind: StepKind, name: str, duration_ms: int | None, key: str
    ) -> StoredStep:
        if (stored := self._find(name, kind)) is None:
            await self._flush(self.log.append(name, "", duration_ms, kind))
        elif stored.step.status != STEP_STATUS_WAITING:
            if key:
                await self.calls.awithhold(key)
            else:
                await self.calls.catch_up(self._position_of_end(stored))
            await self._turn_of_wait(stored)
            return stored.step
        await self._run.asuspend(_suspension(kind, name))

    async def _sleep_for_timer(self, name: str, duration_ms: int) -> None:
        """The handler has not made this call, so it does not count as catching an error."""
        with self._counted():
            await self._park(STEP_KIND_SLEEP, name, duration_ms, key="")
            self.calls.prompt()

    def _record_timer(self, branches: Branches, is_overdue: bool) -> bool:
        return self.timers.record(next(reversed(self.calls.open), ""), branches, is_overdue)

    @contextmanager
    def pending(self) -> Iterator[None]:
        """Encloses a step or wait."""
        with self._run.working(), self._run.lock:
            self._run.check()
            if step_scope.get() is None:
                self.failures.commit()
        with self._counted():
            yield

    @contextmanager
    def _counted(self) -> Iterator[None]:
        with self._run.lock:
            self._pending += 1
        try:
            yield
        finally:
            with self._run.lock:
                self._pending -= 1

    def prepare(self) -> None:
        """Loads the stored steps, and makes caught errors durable before the handler acts."""
        if not self.log.is_loaded or self.log.needs_flush:
            self._run.run(self._synchronize())

    async def aprepare(self) -> None:
        if not self.log.is_loaded or self.log.needs_flush:
            with self.turns.held():
                await self._run.arun(self._synchronize())

    async def turn(self, position: float, is_early: Callable[[], bool] | None = None) -> None:
        # Any other branch had time to start its step while this one was being written.
        if not (self._is_alone and END_OF_REPLAY < position < UNPOSITIONED):
            with self._run.working():
                await self.turns.take(position, self._is_alone, is_early)
        self._last_outcome = self.log.names.get(position, self._last_outcome)

    @property
    def _is_alone(self) -> bool:
        return self._pending == 1 and asyncio.current_task() is self._run.owner

    async def _synchronize(self) -> None:
        await self.log.load()
        await self.log.flush_markers()

    async def _execute(
        self, step: Step, call: Callable[[], Any], annotation: Any
    ) -> Write | Failure:
        name, began = step.name, time.monotonic()
        try:
            text = step_json(name, await call_async(step, call), annotation)
            await self._flush(write := self.log.append(name, text, elapsed_ms(began)))
        except Exception as error:
            return Failure(name, error)
        return write

    async def _flush(self, write: Write) -> int:
        return await self._run.arun(self.log.flush(write))

    def _position_of_end(self, wait: Stored) -> int:
        """A wait's own position is that of its start, so a marker records its end."""
        position = self.log.position_of(f"{ORDER_PREFIX}{wait.position}")
        return position if position >= 0 else UNPOSITIONED + wait.step.finished_at_ms

    async def _turn_of_wait(self, wait: Stored) -> None:
        name = f"{ORDER_PREFIX}{wait.position}"
        marker, position = self.log.find(name), self._position_of_end(wait)
        await self.turn(position, None if self._is_alone else partial(self._is_early, position))
        if marker is None and not self._is_alone:
            await self.turn(await self._flush(self.log.append(name)))

    def _is_early(self, position: int) -> bool:
        """Whether a branch that is busy with I/O may be on its way to an earlier outcome."""
        if not self.log.has_unclaimed_before(position) or not self._run.branches().is_busy:
            return False
        self._catch_up_until = self._catch_up_until or self._run.end_of_grace()
        return time.monotonic() < self._catch_up_until

    def _replay(self, name: str) -> Failure | Stored | None:
        return self.failures.find(name) or self._find(name, STEP_KIND_RUN)

    def _find(self, name: str, kind: StepKind) -> Stored | None:
        stored = self.log.find(name, kind)
        child = self.new_children.pop(current_branch(), None)
        # An event can be stored before any run has come this far.
        if child and stored and stored.step.fence:
            warn_once(
                f"{self._run.assigned.type}: a replay created a child {child!r} that the earlier "
                "run did not; compute its arguments in a step, or set the key option"
            )
        return stored

    def _deliver(self, outcome: Outcome, is_nested: bool) -> Outcome:
        self.calls.has_failed = isinstance(outcome, Failure)
        if isinstance(outcome, Failure):
            if not is_nested:
                outcome.after = self._last_outcome
                self.failures.raised(outcome)
            # The step may be tried again.
            del self._used[STEP_KIND_RUN, outcome.step]
        return outcome

    @contextmanager
    def _inside(self, name: str, can_hold: bool = False) -> Iterator[str]:
        """Yields the key of the call, or "" if the step is nested."""
        is_nested = step_scope.get() is not None
        with self._run.working(), self.pending():
            scope = Scope(name, parent=step_scope.get(), branch=current_branch())
            with self._run.lock:
                self._claim(STEP_KIND_RUN, name)
                self._run.open_steps.add(scope)
            is_stored = self.log.has(name) or self.failures.has_next(name)
            call = (
                nullcontext("")
                if is_nested
                else self.calls.track(f"step {name!r}", is_stored, can_hold)
            )
            token = step_scope.set(scope)
            try:
                with call as key:
                    yield key
            finally:
                self._run.open_steps.discard(scope)
                step_scope.reset(token)

    @contextmanager
    def _waiting(self, kind: StepKind, name: str, is_internal: bool) -> Iterator[str]:
        is_sleep = kind == STEP_KIND_SLEEP
        self._run.require_outside_step("sleep" if is_sleep else "wait for an event")
        with self.pending():
            if not is_internal:
                self._claim(kind, name)
            label = f"{'sleep' if is_sleep else 'event'} {name!r}"
            with self.calls.track(label, self.log.is_recorded(name, kind)) as key:
                yield key

    def _claim(self, kind: StepKind, name: str) -> None:
        self._run.check()
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise NonRetryableError(
                f"name must be 1 to 256 characters without control characters, not {name!r}"
            )
        if name.startswith(RESERVED_PREFIX):
            raise NonRetryableError(f"name must not start with {RESERVED_PREFIX!r}")
        with self._run.lock:
            user = self._used.get((kind, name))
            # A wait that was cancelled after losing a race can be started again.
            is_free = kind != STEP_KIND_RUN and isinstance(user, asyncio.Task) and user.cancelling()
            if user is not None and not is_free:
                remedy = WAIT_AGAIN if kind == STEP_KIND_EVENT else "in a loop, add the index"
                raise NonRetryableError(f'the name "{name}" is used twice in one run; {remedy}')
            self._used[kind, name] = current_branch()


def _suspension(kind: StepKind, name: str) -> Suspension:
    return Suspension(sleeps=[name]) if kind == STEP_KIND_SLEEP else Suspension(events=[name])


def stored_value(subject: str, text: str, annotation: Any) -> Any:
    try:
        return restore(json.loads(text or "null"), annotation, "value")
    except MismatchError as error:
        raise NonRetryableError(f"{subject} does not match its type: {error}") from None


def elapsed_ms(began: float) -> int:
    return round((time.monotonic() - began) * 1000)
