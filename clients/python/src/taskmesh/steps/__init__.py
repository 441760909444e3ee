"""Records a handler's steps and waits, and replays those of earlier runs."""

from __future__ import annotations

import asyncio
import json
import math
import random
import re
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import cached_property, partial
from typing import Any

from ..errors import NonRetryableError, warn_once
from ..gen.steps_pb2 import (
    STEP_KIND_EVENT,
    STEP_KIND_RUN,
    STEP_KIND_SLEEP,
    STEP_STATUS_COMPLETED,
    STEP_STATUS_TIMED_OUT,
    STEP_STATUS_WAITING,
    StepKind,
    Suspension,
)
from ..gen.steps_pb2 import Step as StoredStep
from ..values import MismatchError, annotation_of, restore
from .replay.branches import Call, branch_scope, digest
from .replay.sequencer import Replay
from .replay.step_failures import Failure, StepFailures
from .replay.turns import UNRECORDED_RANK, Turn
from .run import DRAIN_SECONDS, Interrupted, Run, Scope, current_branch, step_scope
from .step_function import call_async, call_blocking
from .step_log import RESERVED_PREFIX, UNUSED_PREFIX, StepLog, Stored, Write
from .step_options import Step, retry_delay_ms
from .step_values import step_json, step_result
from .suspender import OpenWait, ReadSteps, Suspender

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
#: Other threads cannot be inspected, so they get this long to make their calls without an error.
THREAD_ERROR_HOLD_SECONDS = 1.0
#: Holds the earlier and the new name of a step whose children were matched.
RENAMED_PREFIX = f"{RESERVED_PREFIX}renamed:"
REPEATED_WAIT_REMEDY = (
    "to wait repeatedly, start await_for_event once, without a timeout, with asyncio.create_task, "
    "and race that task against asleep with asyncio.wait"
)

Outcome = Failure | Stored | Write


class Draining(Exception):
    """Exits a step before it starts, so that its branch can suspend outside the step."""


class Steps:
    """A nested step is not ordered and its errors are void, because a replay skips it."""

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
        self._has_failed = False
        #: The stored steps whose children this run has taken over.
        self.newly_renamed: set[str] = set()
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
        if not is_nested and (sticky := self._sticky_error(step.name)):
            with self._run.working():
                time.sleep(self._count_repeat(sticky))
            raise self._last_error(step, sticky)
        while isinstance(outcome := self._attempt(step, call, annotation), Failure):
            delay_ms = retry_delay_ms(step, attempt, outcome.error, random.random())
            if delay_ms is None or (not is_nested and self._sticky_error(step.name)):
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
        if not is_nested and (sticky := self._sticky_error(step.name)):
            with self._run.working(), branch_scope(None):
                await asyncio.sleep(self._count_repeat(sticky))
            raise self._last_error(step, sticky)
        while isinstance(outcome := await self._aattempt(step, call, annotation), Failure):
            delay_ms = retry_delay_ms(step, attempt, outcome.error, random.random())
            if delay_ms is None or (not is_nested and self._sticky_error(step.name)):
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
            while call and isinstance(outcome, Failure) and outcome.stored.get("later"):
                is_ready = partial(self.failures.is_independent, outcome)
                self.replay.turns.block_until(is_ready, THREAD_ERROR_HOLD_SECONDS)
                if not self._void_if_independent(outcome, call):
                    break
                outcome = self._replay(name)
            if outcome is None:
                if call:
                    self.replay.start(call)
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

    async def _aattempt(self, step: Step, function: Callable[[], Any], annotation: Any) -> Outcome:
        name = step.name
        await self.aload()
        with self._claimed(name) as call:
            outcome: Outcome | None = self._replay(name)
            while call and isinstance(outcome, Failure) and outcome.stored.get("later"):
                await self._withhold(outcome)
                if not self._void_if_independent(outcome, call):
                    break
                outcome = self._replay(name)
            if outcome is None:
                if call:
                    await self.replay.admit(call)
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

    async def _withhold(self, failure: Failure) -> None:
        """Lets the handler get as far as it can without the error."""
        failures, root = self.failures, self._run.branches.root
        turn = Turn(
            failure.position or 0,
            bool,
            lambda: [] if failures.is_independent(failure) else [root],
            is_barrier=True,
        )
        await self.replay.turns.wait(turn)

    def _void_if_independent(self, failure: Failure, call: Call) -> bool:
        with self._run.lock:
            if is_independent := self.failures.is_independent(failure):
                self.replay.void([call], None)
                self.failures.void([failure])
            return is_independent

    def _sticky_error(self, name: str) -> Failure | None:
        """Returns the stored error that takes the place of another call of the step."""
        with self._run.lock:
            if (failure := self.failures.abandoned(name)) is None:
                return None
            was_retried = self.replay.record.knows(self.replay.next_key(f"step {name!r}"))
            return None if was_retried else failure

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
        with self._run.lock:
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
                self.replay.deliver_blocking(call, self._rank_of_end(stored), stored)
                return step
            self.replay.start(call)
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
            await self.replay.admit(call)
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
        with self._run.working(), self._run.lock:
            self._run.check()
            self.failures.on_call(label)
        with self.replay.call(label) as call:
            self.suspender.touch()
            try:
                yield call
            finally:
                self.suspender.touch()

    def submission(self, type: str, id: str) -> None:
        """The handler submits a child outside any step."""
        if self._has_failed:
            # The record has ended, so the retry might not take this branch.
            raise Interrupted("the attempt has ended")
        with self._run.lock:
            # The ID depends on the arguments, which may differ between runs.
            self.failures.on_call(f"submit {type!r}")
            self.replay.begin(f"submit {type!r} {id}")
            self.replay.record.store()
        self.suspender.touch()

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
            is_complete = error is None or (run.suspension is not None and not run.is_snoozed)
            if is_complete and (doubt := self._doubtful_rename()):
                run.fatal_error, run.suspension = doubt, None
                raise doubt
            self._store_unused(has_returned=error is None)
            if run.suspension is not None and not run.is_snoozed:
                self.failures.store()
                self.replay.record.store()
            elif run.is_snoozed or isinstance(error, Exception):
                self._has_failed = True
                cause = error if run.suspension is None and isinstance(error, Exception) else None
                failures = self.failures.unhandled(cause)
                # Update the record first: it must never retain an error that has been voided.
                self.replay.void([one.call for one in failures if one.call], error)
                self.failures.void(failures)

    def store_remaining_failures(self) -> None:
        """Stores, for display, the errors that no call of the handler has followed."""
        with self._run.lock:
            self.failures.void(self.failures.unstored.copy())

    def unused_after(self, position: int) -> list[Stored]:
        """The later steps and waits that the handler has not asked for, except nested steps."""
        ranks, found = self.replay.record.ranks, self.log.unreached_after(position)
        return [one for one in found if f"/{digest(one.step.name)}" not in ranks]

    @cached_property
    def renamed(self) -> dict[str, str]:
        """The new names of steps with children, by their earlier names. Requires `load`."""
        return dict(json.loads(one.step.value) for _, one in self.log.with_prefix(RENAMED_PREFIX))

    def _doubtful_rename(self) -> Exception | None:
        """A guard, and not a deploy, may have removed a step if the next wait is missing too."""
        for name in sorted(self.newly_renamed):
            if self.log.has_skipped_wait_after(name):
                return NonRetryableError(
                    f"step {self.renamed[name]!r} submitted the same arguments as step {name!r}, "
                    "and received that step's child. If it is that step's new name, retry the "
                    "task. Otherwise give its child other arguments, and retry from that step"
                )
        return None

    def _store_unused(self, has_returned: bool) -> None:
        end = math.inf if has_returned else self.log.last_reached
        unused = [one.position for one in self.unused_after(-1) if one.position < end]
        markers = self.log.with_prefix(UNUSED_PREFIX)
        if unused != (json.loads(markers[-1][1].step.value) if markers else []):
            self.log.append_json(UNUSED_PREFIX, unused)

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
            return self._new_failure(name, error)
        return write

    async def _aexecute(
        self, step: Step, call: Callable[[], Any], annotation: Any
    ) -> Write | Failure:
        name, started_at = step.name, time.monotonic()
        try:
            text = step_json(name, await call_async(self._run, step, call), annotation)
            await self._flush(write := self.log.append(name, text, elapsed_ms(started_at)))
        except Exception as error:
            return self._new_failure(name, error)
        return write

    def _new_failure(self, name: str, error: Exception) -> Failure:
        with self._run.lock:
            self.failures.unstored.append(failure := Failure(name, error))
        return failure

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
        if (STEP_KIND_RUN, new_name := self.renamed.get(name, "")) in self._used:
            self._run.diverge(
                f"step {new_name!r} submitted the same child as step {name!r} and was taken for "
                "its new name, but the handler calls both. Give the second child other "
                f"arguments, and rename step {new_name!r}"
            )
        with self._run.lock:
            return self.failures.find(name) or self._find(name, STEP_KIND_RUN)

    def _find(self, name: str, kind: StepKind) -> Stored | None:
        stored = self.log.find(name, kind)
        if stored and stored.step.fence and kind != STEP_KIND_RUN:
            for branch in self._run.branches.current().lineage():
                branch.last_wait = stored.position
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
            self.replay.follows_error = isinstance(outcome, Failure)
        if isinstance(outcome, Failure):
            with self._run.lock:
                if call:
                    self.failures.on_received(outcome, call)
                else:
                    self.failures.void([outcome])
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
