"""The steps of a plain handler, which infer from its calls whether it has caught an error."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Callable
from contextlib import nullcontext
from functools import cached_property, partial
from typing import Any

from ...errors import NonRetryableError
from ...gen.steps_pb2 import (
    STEP_KIND_EVENT,
    STEP_KIND_RUN,
    STEP_KIND_SLEEP,
    StepKind,
)
from ...values import annotation_of
from ..mode import Mode
from ..replay.branches import Call, branch_scope
from ..replay.step_failures import Failure, StepFailures
from ..replay.turns import Turn
from ..run import Run, current_branch, step_scope
from ..step_log import (
    BACKOFF_PREFIX,
    MAX_PLAIN_NAME_LENGTH,
    NOTICE_PREFIX,
    RESERVED_PREFIX,
    StepLog,
    Stored,
    Write,
)
from ..step_options import Step, reject_undo, retry_delay_ms
from ..step_runner import SHORT_BACKOFF_MS, Steps
from ..step_values import step_result

#: How often a replay raises a step's last error again for a handler that keeps retrying.
MAX_REPEATS = 1_000
#: Each repetition takes this much longer, so that a retry loop with a time limit reaches it.
REPEAT_DELAY_SECONDS = 0.001
#: Other threads cannot be inspected, so they get this long to make their calls without an error.
THREAD_ERROR_HOLD_SECONDS = 1.0
#: Holds the earlier and the new name of a step whose children were matched.
RENAMED_PREFIX = f"{RESERVED_PREFIX}renamed:"
#: The mesh shows this marker on the task.
RERUN_NOTICE_PREFIX = f"{NOTICE_PREFIX}step-rerun:"
REPEATED_WAIT_REMEDY = (
    "to wait repeatedly, start await_for_event once, without a timeout, with asyncio.create_task, "
    "and race that task against asleep with asyncio.wait"
)

Outcome = Failure | Stored | Write


class PlainSteps(Steps[Failure]):
    """A nested step is not ordered and its errors are void, because a replay skips it."""

    def __init__(self, run: Run, log: StepLog) -> None:
        self.failures = StepFailures(run, log)
        super().__init__(run, log, self.failures)
        #: The branch that has used each name.
        self._used: dict[tuple[int, str], object] = {}
        #: The stored steps whose children this run has taken over.
        self.newly_renamed: set[str] = set()

    async def _run_with_retries(self, step: Step, call: Callable[[], Any], mode: Mode) -> Any:
        _validate_options(step)
        annotation, attempt = annotation_of(call, "return"), 1
        is_nested = step_scope.get() is not None
        if not is_nested and (sticky := self._sticky_error(step.name)):
            with self._run.working(), branch_scope(None):
                await mode.sleep(self._count_repeat(sticky))
            raise self._last_error(step, sticky)
        while isinstance(outcome := await self._attempt(step, call, annotation, mode), Failure):
            delay_ms = retry_delay_ms(step, attempt, outcome.error, random.random())
            if delay_ms is None or (not is_nested and self._sticky_error(step.name)):
                raise self._last_error(step, outcome)
            name, delay_ms = self._backoff(step, outcome, delay_ms)
            if name:
                await self._await(STEP_KIND_SLEEP, name, delay_ms, mode)
            else:
                with self._run.working(), branch_scope(None):
                    await self.prepare(mode)
                    await mode.sleep(delay_ms / 1000)
            attempt += 1
        return step_result(step.name, outcome.step.value, annotation)

    async def _attempt(
        self, step: Step, function: Callable[[], Any], annotation: Any, mode: Mode
    ) -> Outcome:
        name = step.name
        await self.load(mode)
        working = self._run.working() if mode is Mode.BLOCKING else nullcontext()
        with working, self._step_call(self._claim(STEP_KIND_RUN, name)) as call:
            outcome: Outcome | None = self._replay(name)
            while call and isinstance(outcome, Failure) and outcome.stored.get("later"):
                await self._withhold(outcome, mode)
                if not self._void_if_independent(outcome, call):
                    break
                outcome = self._replay(name)
            if outcome is None:
                self._notice_rerun(name)
                if call:
                    await self.replay.admit(call, mode)
                has_options = step.timeout is not None or step.max_attempts is not None
                outcome = await self._try(step, function, annotation, call, mode, has_options)
            if call:
                await self.replay.deliver(call, _rank_of(outcome), mode, outcome)
            return self._notify_received(outcome, call)

    async def _withhold(self, failure: Failure, mode: Mode) -> None:
        """Lets the handler get as far as it can without the error."""
        failures, root = self.failures, self._run.branches.root
        if mode is Mode.BLOCKING:
            is_ready = partial(failures.is_independent, failure)
            return self.replay.turns.block_until(is_ready, THREAD_ERROR_HOLD_SECONDS)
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

    def _notice_rerun(self, name: str) -> None:
        marker = RERUN_NOTICE_PREFIX + name[:MAX_PLAIN_NAME_LENGTH]
        with self._run.lock:
            if self.failures.has_voided_reaction(name) and not self.log.has(marker):
                # It joins the step's own write, and a rejection does not fail the attempt.
                self.log.append(marker)

    def _sticky_error(self, name: str) -> Failure | None:
        """Returns the stored error that takes the place of another call of the step."""
        with self._run.lock:
            if (failure := self.failures.abandoned(name)) is None:
                return None
            was_retried = self.replay.record.knows(self.replay.next_key(f"step {name!r}"))
            return None if was_retried else failure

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
        name = BACKOFF_PREFIX + failure.id
        if self.log.find(name, STEP_KIND_SLEEP):
            return name, delay_ms
        # Only a run that was interrupted before its backoff has no later outcome of the step.
        if is_replayed and (self.log.has(step.name) or self.failures.has_next(step.name)):
            return "", 0
        return name if delay_ms > SHORT_BACKOFF_MS else "", delay_ms

    def finish(self, error: BaseException | None, will_retry: bool) -> None:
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
                self.is_final = self.failures.is_final
                # Update the record first: it must never retain an error that has been voided.
                self.replay.void([one.call for one in failures if one.call], error)
                self.failures.void(failures)

    def store_remaining_failures(self) -> None:
        """Stores, for display, the errors that no call of the handler has followed."""
        with self._run.lock:
            self.failures.void(self.failures.unstored.copy())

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

    def _new_failure(self, step: Step, error: Exception) -> Failure:
        with self._run.lock:
            self.failures.unstored.append(failure := Failure(step.name, error))
        return failure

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

    def _on_call(self, label: str) -> None:
        self.failures.on_call(label)

    def _claim(self, kind: StepKind, name: str) -> str:
        self._validate(kind, name)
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
        return name


def _validate_options(step: Step) -> None:
    reject_undo(step)
    if step.backoff is not None and step.max_attempts is None:
        raise NonRetryableError("backoff requires max_attempts, except in a workflow")


def _rank_of(outcome: Outcome) -> float | None:
    """None for an outcome of this run."""
    return None if isinstance(outcome, Write) else outcome.position
