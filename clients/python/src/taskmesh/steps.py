"""Records a handler's steps and waits, and replays those of earlier runs."""

from __future__ import annotations

import asyncio
import json
import math
import random
import re
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any

from .branches import branch_scope, digest
from .call_record import Call
from .errors import NonRetryableError, warn_once
from .gen.steps_pb2 import (
    STEP_KIND_EVENT,
    STEP_KIND_RUN,
    STEP_KIND_SLEEP,
    STEP_STATUS_COMPLETED,
    STEP_STATUS_TIMED_OUT,
    STEP_STATUS_WAITING,
    StepKind,
    Suspension,
)
from .gen.steps_pb2 import Step as StoredStep
from .replay import Replay
from .run import DRAIN_SECONDS, Interrupted, Run, Scope, current_branch, step_scope
from .step_failures import Failure, StepFailures
from .step_function import call_async, call_blocking
from .step_log import RESERVED_PREFIX, StepLog, Stored, Write
from .step_options import Step, retry_delay_ms
from .step_values import step_json, step_result
from .suspender import OpenWait, ReadSteps, Suspender
from .turns import UNRECORDED_RANK
from .values import MismatchError, annotation_of, restore

NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,256}")
#: Earlier SDKs record the end of a wait in such a marker.
ORDER_PREFIX = f"{RESERVED_PREFIX}order:"
#: Marks a wait that a run has ended by its own clock. The mesh may still show it as waiting.
EXPIRED_PREFIX = f"{RESERVED_PREFIX}expired:"
#: A backoff up to this long keeps its slot.
SHORT_BACKOFF_MS = 1_000
#: How often a replay raises a step's last error again for a handler that keeps retrying.
MAX_REPEATS = 1_000
#: Each repetition takes this much longer, so that a retry loop with a time limit reaches it.
REPEAT_DELAY_SECONDS = 0.001
REPEATED_WAIT_REMEDY = (
    "to wait repeatedly, start await_for_event once, without a timeout, with asyncio.create_task, "
    "and race that task against asleep with asyncio.wait"
)

Outcome = Failure | Stored | Write


class Draining(Exception):
    """Exits a step before it starts, so that its branch can suspend outside the step."""


class Steps:
    """A nested step is not ordered and stores no error, because a replay skips it."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self.log = StepLog(run)
        self.failures = StepFailures(run, self.log)
        self.replay = Replay(run, self.log, self.failures)
        self.suspender = Suspender(run, self.log, self.replay)
        #: The type of the last child without a key that each branch has created.
        self.new_children: dict[object, str] = {}
        #: The branch that has used each name.
        self._used: dict[tuple[int, str], object] = {}
        #: The number of writes that preceded the end of the handler.
        self._writes_at_end = 0
        self.needs_probe = self._has_failed = False
        #: For a probe: the outcomes that it withholds, and the calls of the failed run.
        self._withheld: set[str] = set()
        self._unrepeated: Counter[str] = Counter()
        self.replay.read()

    def step(self, step: Step, call: Callable[[], Any]) -> Any:
        try:
            return self._run_with_retries(step, call)
        except Draining:
            self._run.suspend(Suspension(snooze_ms=0))

    async def astep(self, step: Step, call: Callable[[], Any]) -> Any:
        with suppress(Draining):
            return await self._arun_with_retries(step, call)
        await self.suspender.park(OpenWait(Suspension(snooze_ms=0)))

    def _run_with_retries(self, step: Step, call: Callable[[], Any]) -> Any:
        annotation, attempt = annotation_of(call, "return"), 1
        is_nested = step_scope.get() is not None
        if not is_nested and (sticky := self.replay.sticky_error_blocking(step.name)):
            with self._run.working():
                time.sleep(self._count_repeat(sticky))
            raise self._last_error(step, sticky)
        while isinstance(outcome := self._attempt(step, call, annotation), Failure):
            delay_ms = retry_delay_ms(step, attempt, outcome.error, random.random())
            if delay_ms is None or (not is_nested and self.replay.sticky_error_blocking(step.name)):
                raise self._last_error(step, outcome)
            name, delay_ms = self._backoff(step, outcome, delay_ms)
            if name:
                self.wait(STEP_KIND_SLEEP, name, delay_ms, is_internal=True)
            else:
                with self._run.working():
                    self.prepare()
                    time.sleep(delay_ms / 1000)
            attempt += 1
        return step_result(step.name, outcome.step.value, annotation)

    async def _arun_with_retries(self, step: Step, call: Callable[[], Any]) -> Any:
        annotation, attempt = annotation_of(call, "return"), 1
        is_nested = step_scope.get() is not None
        if not is_nested and (sticky := await self.replay.sticky_error(step.name)):
            with self._run.working(), branch_scope(None):
                await asyncio.sleep(self._count_repeat(sticky))
            raise self._last_error(step, sticky)
        while isinstance(outcome := await self._aattempt(step, call, annotation), Failure):
            delay_ms = retry_delay_ms(step, attempt, outcome.error, random.random())
            if delay_ms is None or (not is_nested and await self.replay.sticky_error(step.name)):
                raise self._last_error(step, outcome)
            name, delay_ms = self._backoff(step, outcome, delay_ms)
            if name:
                await self.await_(STEP_KIND_SLEEP, name, delay_ms, is_internal=True)
            else:
                with self._run.working(), branch_scope(None):
                    await self.aprepare()
                    await asyncio.sleep(delay_ms / 1000)
            attempt += 1
        return step_result(step.name, outcome.step.value, annotation)

    def _attempt(self, step: Step, function: Callable[[], Any], annotation: Any) -> Outcome:
        name = step.name
        self.load()
        with self._run.working(), self._claimed(name) as call:
            outcome: Outcome | None = self._replay(name)
            if not self._is_withheld(call, outcome):
                if outcome is None:
                    if call:
                        self.replay.admit_blocking(call, is_started=False)
                    with self._scope(name, call):
                        while self._run.has_overdue_call(name):
                            time.sleep(DRAIN_SECONDS)
                            self._run.check()
                        self.prepare()
                        self._stop_if_draining(call)
                        outcome = self._execute(step, function, annotation)
                if call:
                    stored = outcome if isinstance(outcome, Stored) else None
                    self.replay.deliver_blocking(call, _rank_of(outcome), stored)
                return self._notify_received(outcome, call)
        return self.suspender.park_blocking(OpenWait(Suspension()))  # type: ignore[no-any-return]

    async def _aattempt(self, step: Step, function: Callable[[], Any], annotation: Any) -> Outcome:
        name = step.name
        await self.aload()
        with self._claimed(name) as call:
            outcome: Outcome | None = self._replay(name)
            if self._is_withheld(call, outcome):
                await self.suspender.park(OpenWait(Suspension()))
            if outcome is None:
                if call:
                    await self.replay.admit(call, is_started=False)
                with self._scope(name, call) as scope:
                    while self._run.has_overdue_call(name):
                        await asyncio.sleep(DRAIN_SECONDS)
                        self._run.check()
                    await self.aprepare()
                    self._stop_if_draining(call)
                    execution = self._aexecute(step, function, annotation)
                    has_options = step.timeout is not None or step.max_attempts is not None
                    has_siblings = call is not None and not call.is_alone
                    outcome = await (
                        self._shield_from_sibling_errors(execution, scope)
                        if has_options and has_siblings
                        else execution
                    )
            if call:
                await self.replay.deliver(call, _rank_of(outcome))
            return self._notify_received(outcome, call)

    def _stop_if_draining(self, call: Call | None) -> None:
        """Hands the task back before a step that the shutdown might interrupt."""
        if call and self._run.is_draining():
            raise Draining

    def _count_repeat(self, failure: Failure) -> float:
        """Returns the seconds to wait before the handler receives the error again."""
        self._run.check()
        failure.repeats += 1
        if failure.repeats > MAX_REPEATS:
            self._run.diverge(
                f"an earlier run handled the error of step {failure.step!r} and continued, but "
                "this replay keeps retrying the step. Limit the retries by their number, or "
                "rename the step to run it again"
            )
        failure.error.__traceback__ = None
        return failure.repeats * REPEAT_DELAY_SECONDS

    def _last_error(self, step: Step, failure: Failure) -> Exception:
        failure.is_final = step.max_attempts is not None
        return failure.error

    def _backoff(self, step: Step, failure: Failure, delay_ms: int) -> tuple[str, int]:
        """Returns the name of a durable sleep, or "" to keep the slot, and the delay in ms."""
        if failure.call is None:  # The step is nested.
            return "", delay_ms
        is_replayed = bool(failure.id)
        self.failures.on_call(failure.call.label)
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
        self.load()
        with self._waiting(kind, name, is_internal) as call:
            stored = self._find(name, kind)
            if stored and (step := self._finished_wait(stored)):
                self.replay.deliver_blocking(call, self._rank_of_end(stored), None)
                return step
            if not self._run.is_probe:
                self.replay.admit_blocking(call, is_started=stored is not None)
            self.prepare()
            if stored is None:
                self._run.run(self.log.flush(self.log.append(name, "", duration_ms, kind)))
            step = self.suspender.park_blocking(self._open_wait(kind, name, duration_ms, stored))
            self.replay.deliver_blocking(call, None, None)
            return self._record_local_expiry(step)

    async def await_(
        self, kind: StepKind, name: str, duration_ms: int | None, is_internal: bool = False
    ) -> StoredStep:
        await self.aload()
        with self._waiting(kind, name, is_internal) as call:
            stored = self._find(name, kind)
            if stored and (step := self._finished_wait(stored)):
                await self.replay.deliver(call, self._rank_of_end(stored))
                return step
            if not self._run.is_probe:
                await self.replay.admit(call, is_started=stored is not None)
            await self.aprepare()
            if stored is None:
                await self._flush(self.log.append(name, "", duration_ms, kind))
            step = await self.suspender.park(self._open_wait(kind, name, duration_ms, stored))
            step = self._record_local_expiry(step)
            await self.replay.deliver(call, None)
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
        with self._run.working():
            self._run.check()
            self.failures.on_call(label)
        with self.replay.call(label) as call:
            self._count_call(label)
            try:
                yield call
            finally:
                self.suspender.touch()

    def submission(self, type: str, id: str) -> str:
        """The handler submits a child outside any step. See `Replay.submission` for the result."""
        if self._has_failed:
            # The record has ended, so the retry might not take this branch.
            raise Interrupted("the attempt has ended")
        # The ID depends on the arguments, which may differ between runs.
        self.failures.on_call(f"submit {type!r}")
        divergence = self.replay.submission(label := f"submit {type!r} {id}")
        self._count_call(label)
        return divergence

    def load(self) -> None:
        """Reads what earlier runs have stored."""
        if self._run.assigned.resumed and not self.log.is_loaded:
            self._run.run(self.log.load())
        self.replay.read()

    async def aload(self) -> None:
        if self._run.owner is None and step_scope.get() is None:
            self._run.branches.adopt_running_loop()
        if self._run.assigned.resumed and not self.log.is_loaded:
            await self._run.arun(self.log.load())
        self.replay.read()

    def prepare(self) -> None:
        """Makes the markers durable before the handler acts."""
        if not self.log.is_loaded or self.log.needs_flush:
            self._run.run(self._synchronize())

    async def aprepare(self) -> None:
        if not self.log.is_loaded or self.log.needs_flush:
            await self._run.arun(self._synchronize())

    def finish(self, error: BaseException | None) -> None:
        """Appends the markers that the end of the handler requires."""
        run = self._run
        with run.lock:
            if error is None and not run.assigned.ordered:
                run.overdue_steps.clear()
            if run.fatal_error is not None:
                return
            if run.suspension is not None and not run.is_snoozed:
                self.failures.store()
                self.replay.store()
            elif run.is_snoozed or isinstance(error, Exception):
                self._has_failed = True
                self._writes_at_end = len(self.log.writes)
                cause = error if run.suspension is None and isinstance(error, Exception) else None
                self.void(self.failures.unhandled(cause), error)
                self.needs_probe = bool(self.failures.ambiguous)

    def void(self, failures: list[Failure], error: BaseException | None = None) -> None:
        # Update the record first: it must never retain an error that has been voided.
        self.replay.void([one.call for one in failures if one.call], error)
        self.failures.void(failures)

    def start_probe(self, failed: Steps, withheld: list[Failure]) -> None:
        self.log.copy_from(failed.log, failed._writes_at_end, list(failed.replay.record.unstored()))
        self.replay.read()
        self._withheld = {one.call.key for one in withheld if one.call}
        self._unrepeated = failed.replay.record.counts.copy()

    @property
    def has_repeated_all_calls(self) -> bool:
        return not self._unrepeated

    def _count_call(self, label: str) -> None:
        self.suspender.touch()
        if self._run.is_probe:
            with self._run.lock:
                self._unrepeated[label] -= 1
                if self._unrepeated[label] <= 0:
                    del self._unrepeated[label]
                if not self._unrepeated:
                    self._run.unwind()
                    self._run.suspend(Suspension())

    def _is_withheld(self, call: Call | None, outcome: Outcome | None) -> bool:
        return self._run.is_probe and (outcome is None or (call and call.key) in self._withheld)

    async def _synchronize(self) -> None:
        await self.log.load()
        await self.log.require_markers()

    def _execute(self, step: Step, call: Callable[[], Any], annotation: Any) -> Write | Failure:
        name, started_at = step.name, time.monotonic()
        try:
            text = step_json(name, call_blocking(self._run, step, call), annotation)
            self._run.run(
                self.log.flush(write := self.log.append(name, text, elapsed_ms(started_at)))
            )
        except Exception as error:
            return Failure(name, error)
        return write

    async def _aexecute(
        self, step: Step, call: Callable[[], Any], annotation: Any
    ) -> Write | Failure:
        name, started_at = step.name, time.monotonic()
        try:
            text = step_json(name, await call_async(self._run, step, call), annotation)
            await self._flush(write := self.log.append(name, text, elapsed_ms(started_at)))
        except Exception as error:
            return Failure(name, error)
        return write

    async def _shield_from_sibling_errors(
        self, execution: Coroutine[Any, Any, Outcome], scope: Scope
    ) -> Outcome:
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

    async def _flush(self, write: Write) -> int:
        return await self._run.arun(self.log.flush(write))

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

    def _notify_received(self, outcome: Outcome, call: Call | None) -> Outcome:
        if call:
            self.replay.on_received(outcome)
        if isinstance(outcome, Failure):
            if call:
                self.failures.on_received(outcome, call)
            # The step may be tried again.
            del self._used[STEP_KIND_RUN, outcome.step]
        return outcome

    @contextmanager
    def _claimed(self, name: str) -> Iterator[Call | None]:
        """Yields None for a nested step."""
        self._claim(STEP_KIND_RUN, name)
        with nullcontext() if step_scope.get() else self.call(f"step {name!r}") as call:
            yield call

    @contextmanager
    def _scope(self, name: str, call: Call | None) -> Iterator[Scope]:
        """Encloses the function of a step. Its tasks and timers are not the handler's."""
        with self._run.working(), branch_scope(None):
            scope = Scope(name, parent=step_scope.get(), branch=current_branch())
            with self._run.lock:
                if call:
                    is_known = self.replay.record.knows(call.key)
                    scope.is_sequential = self.replay.is_only_branch and not is_known
                elif scope.parent:
                    scope.is_sequential = scope.parent.is_sequential
                    self.replay.record_retries()
                self._run.check()
                self._run.open_steps.add(scope)
            token = step_scope.set(scope)
            try:
                yield scope
            finally:
                self._run.open_steps.discard(scope)
                step_scope.reset(token)

    @contextmanager
    def _waiting(self, kind: StepKind, name: str, is_internal: bool) -> Iterator[Call]:
        is_sleep = kind == STEP_KIND_SLEEP
        self._run.require_outside_step("sleep" if is_sleep else "wait for an event")
        if not is_internal:
            self._claim(kind, name)
        with self.call(f"{'sleep' if is_sleep else 'event'} {name!r}") as call:
            yield call

    def _claim(self, kind: StepKind, name: str) -> None:
        with self._run.working():
            self._run.check()
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise NonRetryableError(
                f"name must be 1 to 256 characters without control characters, not {name!r}"
            )
        if name.startswith(RESERVED_PREFIX):
            raise NonRetryableError(f"name must not start with {RESERVED_PREFIX!r}")
        with self._run.lock:
            owner = self._used.get((kind, name))
            # A wait that was cancelled after losing a race can be started again.
            is_free = (
                kind != STEP_KIND_RUN and isinstance(owner, asyncio.Task) and owner.cancelling()
            )
            if owner is not None and not is_free:
                remedy = (
                    REPEATED_WAIT_REMEDY if kind == STEP_KIND_EVENT else "in a loop, add the index"
                )
                raise NonRetryableError(f'the name "{name}" is used twice in one run; {remedy}')
            self._used[kind, name] = current_branch()


def _rank_of(outcome: Outcome) -> float | None:
    """None for an outcome of this run."""
    return None if isinstance(outcome, Write) else outcome.position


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
