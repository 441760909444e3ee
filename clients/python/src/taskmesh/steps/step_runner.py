"""Records a handler's steps and waits, and replays those of earlier runs."""

from __future__ import annotations

import asyncio
import json
import math
import re
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Generic, NoReturn, TypeVar

from ..errors import NonRetryableError
from ..gen.steps_pb2 import (
    STEP_KIND_RUN,
    STEP_KIND_SLEEP,
    STEP_STATUS_COMPLETED,
    STEP_STATUS_TIMED_OUT,
    STEP_STATUS_WAITING,
    StepKind,
    Suspension,
)
from ..gen.steps_pb2 import Step as StoredStep
from ..tracing import step_span
from ..transport.writer import excuses
from ..values import MismatchError, restore
from .mode import Mode
from .replay.branches import MAX_STEPS, TOO_MANY_STEPS, Call, branch_scope, digest, spawn_scope
from .replay.sequencer import BranchObserver, Replay
from .replay.turns import UNRECORDED_RANK
from .run import DRAIN_SECONDS, Interrupted, Run, Scope, current_branch, step_scope
from .run_writer import RedisFull, hand_back
from .step_function import call_async, call_blocking
from .step_log import RESERVED_PREFIX, UNUSED_PREFIX, StepLog, Stored, Write
from .step_options import Step
from .step_values import reject_coroutine, step_json
from .suspender import OpenWait, ReadSteps, Suspender

#: A failed try of a step.
F = TypeVar("F")

NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,256}")
#: A stored run may record the end of a wait in such a marker.
ORDER_PREFIX = f"{RESERVED_PREFIX}order:"
#: Marks a wait that a run has ended by its own clock. The mesh may still show it as waiting.
EXPIRED_PREFIX = f"{RESERVED_PREFIX}expired:"
#: A backoff up to this long keeps its slot.
SHORT_BACKOFF_MS = 1_000


class Draining(Exception):
    """Exits a step before it starts, so that its branch can suspend outside the step."""


class Steps(ABC, Generic[F]):
    """What workflows and plain handlers share. A subclass has the rules for names and errors."""

    def __init__(self, run: Run, log: StepLog, observer: BranchObserver | None = None) -> None:
        self._run, self.log = run, log
        self.replay = Replay(run, log, observer)
        self.suspender = Suspender(run, log, self.replay)
        #: Whether the run's error makes the task dead, even if it has attempts left.
        self.is_final = False
        self._has_failed = False
        self._step_slots = threading.Semaphore(MAX_STEPS)
        self.replay.read()

    @abstractmethod
    def finish(self, error: BaseException | None, will_retry: bool) -> None:
        """Appends the markers that the end of the handler requires."""

    @abstractmethod
    def store_remaining_failures(self) -> None:
        """Follows `finish`, once the steps in flight have finished."""

    @abstractmethod
    async def _run_with_retries(self, step: Step, call: Callable[[], Any], mode: Mode) -> Any: ...

    @abstractmethod
    def _new_failure(self, step: Step, error: Exception) -> F: ...

    @abstractmethod
    def _claim(self, kind: StepKind, name: str) -> str:
        """Returns the name under which this call is stored."""

    @abstractmethod
    def _on_call(self, label: str) -> None:
        """The handler makes a call. The caller holds the run's lock."""

    def ends_task(self, error: BaseException) -> bool:
        """Whether the error is known to make the task dead, even if it has attempts left."""
        return self.is_final

    async def admit(self, call: Call, mode: Mode) -> None:
        """Precedes the effects of a call that has no stored outcome."""
        await self.replay.admit(call, mode)

    async def wait(
        self, kind: StepKind, name: str, duration_ms: int | None, mode: Mode
    ) -> StoredStep:
        await self.load(mode)
        return await self._await(kind, self._claim(kind, name), duration_ms, mode)

    async def step(self, step: Step, call: Callable[[], Any], mode: Mode) -> Any:
        if not self._step_slots.acquire(blocking=False):
            self._reject_excess_steps(mode)
        try:
            with suppress(Draining):
                return await self._run_with_retries(step, call, mode)
        finally:
            self._step_slots.release()
        await self.snooze(0, mode)

    def _reject_excess_steps(self, mode: Mode) -> NoReturn:
        """The mesh would reject them too, but only after all of them have run."""
        run = self._run
        if run.fatal_error is not None:
            raise Interrupted("the attempt has failed")
        if mode is Mode.ASYNC and run.owner and run.owner.get_loop() is asyncio.get_running_loop():
            # `abort` would cancel the handler only after every other branch has started.
            run.owner.cancel()
        run.abort(NonRetryableError(TOO_MANY_STEPS))

    async def snooze(self, duration_ms: int, mode: Mode) -> NoReturn:
        wait = Suspension(snooze_ms=duration_ms)
        if mode is Mode.ASYNC:
            await self.suspender.park(OpenWait(wait), mode)
        self._run.suspend(wait)

    async def _await(
        self, kind: StepKind, name: str, duration_ms: int | None, mode: Mode
    ) -> StoredStep:
        """Returns the finished wait, or suspends the task."""
        with self.call(wait_label(kind, name)) as call:
            stored = self._find(name, kind)
            if stored and (step := self._finished_wait(stored)):
                await self.replay.deliver(call, self._rank_of_end(stored), mode, stored)
                return step
            await self.admit(call, mode)
            await self.prepare(mode)
            if stored is None:
                await mode.call(
                    self._run, self.log.flush(self.log.append(name, "", duration_ms, kind))
                )
            step = await self.suspender.park(self._open_wait(kind, name, duration_ms, stored), mode)
            step = self._record_local_expiry(step)
            await self.replay.deliver(call, None, mode)
            return step

    def _finished_wait(self, stored: Stored) -> StoredStep | None:
        if self.log.has(_expiry_marker(stored.step)):
            return _expired(stored.step)
        return None if stored.step.status == STEP_STATUS_WAITING else stored.step

    def _record_local_expiry(self, step: StoredStep) -> StoredStep:
        if step.status != STEP_STATUS_WAITING:
            return step
        self.log.append_marker(_expiry_marker(step))
        return _expired(step)

    def _open_wait(
        self, kind: StepKind, name: str, duration_ms: int | None, stored: Stored | None
    ) -> OpenWait:
        async def check(read: ReadSteps, is_due: bool) -> StoredStep | None:
            if kind == STEP_KIND_SLEEP:
                return (
                    StoredStep(kind=kind, name=name, status=STEP_STATUS_WAITING) if is_due else None
                )
            step = (await read()).get((kind, name))
            return step if step and (is_due or step.status != STEP_STATUS_WAITING) else None

        if stored:
            has_limit = stored.step.HasField("wake_at_ms")
            duration_ms = stored.step.wake_at_ms - self.log.newest_at_ms if has_limit else None
        due = math.inf if duration_ms is None else time.monotonic() + duration_ms / 1000
        waits = Suspension(sleeps=[name]) if kind == STEP_KIND_SLEEP else Suspension(events=[name])
        return OpenWait(waits, check, due)

    def _rank_of_end(self, wait: Stored) -> int:
        """A wait's own position is that of its start."""
        position = self.log.position_of(f"{ORDER_PREFIX}{wait.position}")
        if position >= 0:
            return position
        step = wait.step
        return UNRECORDED_RANK + min(
            step.finished_at_ms or step.wake_at_ms, step.wake_at_ms or 2**62
        )

    @contextmanager
    def call(self, label: str) -> Iterator[Call]:
        """Encloses a step or wait outside any step."""
        with self._run.working(), self._run.lock:
            self._run.check()
            self._on_call(label)
        with self.replay.call(label) as call:
            self.suspender.touch()
            try:
                yield call
            finally:
                self.suspender.touch()

    def submission(self, type: str, id: str) -> Call:
        """The handler submits a child outside any step."""
        if self._has_failed:
            # The record has ended, so the retry might not take this branch.
            raise Interrupted("the attempt has ended")
        with self._run.lock:
            # The ID depends on the arguments, which may differ between runs.
            self._on_call(f"submit {type!r}")
            call = self.replay.begin(submission_label(type, id))
            self.replay.record.store()
        self.suspender.touch()
        return call

    async def load(self, mode: Mode) -> None:
        """Reads what earlier runs have stored."""
        if mode is Mode.ASYNC and self._run.owner is None and step_scope.get() is None:
            self._run.branches.adopt_running_loop()
        if self._run.assigned.resumed and not self.log.is_loaded:
            await mode.call(self._run, self.log.load())
        self.replay.read()

    async def prepare(self, mode: Mode) -> None:
        """Makes the markers durable before the handler acts."""
        if not self.log.is_loaded or self.log.needs_flush:
            await mode.call(self._run, self._synchronize())

    def unused_after(self, position: int) -> list[Stored]:
        """The later steps and waits that the handler has not asked for, except nested steps."""
        ranks, found = self.replay.record.ranks, self.log.unreached_after(position)
        return [one for one in found if f"/{digest(one.step.name)}" not in ranks]

    def _store_unused(self, has_returned: bool) -> None:
        end = math.inf if has_returned else self.log.last_reached
        unused = [one.position for one in self.unused_after(-1) if one.position < end]
        markers = self.log.with_prefix(UNUSED_PREFIX)
        if unused != (json.loads(markers[-1][1].step.value) if markers else []):
            self.log.append_json(UNUSED_PREFIX, unused)

    async def _synchronize(self) -> None:
        await self.log.load()
        await self.log.require_markers()

    def _stop_if_draining(self, call: Call | None) -> None:
        """Hands the task back before a step that the shutdown might interrupt."""
        if call and self._run.is_draining():
            raise Draining

    async def _execute(
        self, step: Step, call: Callable[[], Any], annotation: Any, mode: Mode
    ) -> Write | F:
        started_at = time.monotonic()
        try:
            with step_span(step.name):
                if mode is Mode.BLOCKING:
                    value = call_blocking(self._run, step, call)
                else:
                    value = await call_async(self._run, step, call)
            reject_coroutine(step.name, value)
            return await self._commit(step.name, value, annotation, elapsed_ms(started_at), mode)
        except Exception as error:
            return self._failure_of(step, error)

    async def _commit(self, name: str, value: Any, annotation: Any, ms: int, mode: Mode) -> Write:
        write = self.log.append(name, step_json(name, value, annotation), ms)
        await mode.call(self._run, self.log.flush(write))
        return write

    def _failure_of(self, step: Step, error: Exception) -> F:
        """A step has not failed if its task is handed back."""
        if isinstance(self._run.fatal_error, RedisFull):
            raise self._run.fatal_error from None
        if excuses(self._run.assigned.type, error):
            hand_back(self._run)
        return self._new_failure(step, error)

    async def _shield_from_sibling_errors(
        self, execution: Coroutine[Any, Any, Write | F], scope: Scope
    ) -> Write | F:
        """Postpones a cancellation that follows an error, such as that of a failing TaskGroup.

        The retry would otherwise run the step again.
        """
        run, task = self._run, asyncio.create_task(execution)
        try:
            await asyncio.wait([task])
            return task.result()
        except asyncio.CancelledError:
            since = time.monotonic()
            if self.replay.follows_error and not (task.done() or run.is_stopped()):
                await asyncio.wait([task], timeout=run.drain_limit(scope, since) - since)
            raise
        finally:
            if task.cancel():
                await asyncio.wait([task])

    @contextmanager
    def _scope(self, name: str, call: Call | None) -> Iterator[Scope]:
        """Encloses the function of a step. Its tasks and timers are not the handler's."""
        with self._run.working(), branch_scope(None), spawn_scope(None):
            scope = Scope(name, parent=step_scope.get(), branch=current_branch())
            with self._run.lock:
                if call:
                    is_known = self.replay.record.knows(call.key)
                    scope.is_sequential = self.replay.is_alone and not is_known
                    scope.new_call = None if is_known else call
                elif scope.parent:
                    scope.is_sequential = scope.parent.is_sequential
                    # A retry's nested steps would otherwise look like a fallback.
                    outer = scope.outermost.new_call
                    self.replay.record.add(
                        f"/{digest(name)}", *([f"+{outer.key}"] if outer else [])
                    )
                    self.replay.record.store()
                self._run.check()
                self._run.open_steps.add(scope)
            token = step_scope.set(scope)
            try:
                yield scope
            finally:
                self._run.open_steps.discard(scope)
                step_scope.reset(token)

    async def _try(
        self,
        step: Step,
        function: Callable[[], Any],
        annotation: Any,
        call: Call | None,
        mode: Mode,
        is_shielded: bool,
    ) -> Write | F:
        """Calls the function once, and commits its result."""
        with self._scope(step.name, call) as scope:
            while self._run.has_overdue_call(step.name):
                await mode.sleep(DRAIN_SECONDS)
                self._run.check()
            await self.prepare(mode)
            self._stop_if_draining(call)
            execution = self._execute(step, function, annotation, mode)
            if is_shielded and mode is Mode.ASYNC and call is not None and not call.is_alone:
                return await self._shield_from_sibling_errors(execution, scope)
            return await execution

    def _step_call(self, name: str) -> AbstractContextManager[Call | None]:
        """Yields None for a nested step, which is not ordered because a replay skips it."""
        return nullcontext() if step_scope.get() else self.call(step_label(name))

    def _find(self, name: str, kind: StepKind) -> Stored | None:
        return self.log.find(name, kind)

    def _validate(self, kind: StepKind, name: str) -> None:
        if kind != STEP_KIND_RUN:
            self._run.require_outside_step(
                "sleep" if kind == STEP_KIND_SLEEP else "wait for an event"
            )
        with self._run.working():
            self._run.check()
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise NonRetryableError(
                f"name must be 1 to 256 characters without control characters, not {name!r}"
            )
        if name.startswith(RESERVED_PREFIX):
            raise NonRetryableError(f"name must not start with {RESERVED_PREFIX!r}")


def step_label(name: str) -> str:
    return f"step {name!r}"


def submission_label(type: str, id: str) -> str:
    return f"submit {type!r} {id}"


def wait_label(kind: StepKind, name: str) -> str:
    return f"{'sleep' if kind == STEP_KIND_SLEEP else 'event'} {name!r}"


def _expiry_marker(wait: StoredStep) -> str:
    return EXPIRED_PREFIX + digest(f"{wait.kind} {wait.name}")


def _expired(wait: StoredStep) -> StoredStep:
    status = STEP_STATUS_COMPLETED if wait.kind == STEP_KIND_SLEEP else STEP_STATUS_TIMED_OUT
    return StoredStep(kind=wait.kind, name=wait.name, status=status)


def stored_value(subject: str, text: str, annotation: Any) -> Any:
    try:
        return restore(json.loads(text or "null"), annotation, "value")
    except MismatchError as error:
        raise NonRetryableError(f"{subject} does not match its type: {error}") from None


def elapsed_ms(started_at: float) -> int:
    return round((time.monotonic() - started_at) * 1000)
