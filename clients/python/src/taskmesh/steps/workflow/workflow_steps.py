"""The steps and waits of a workflow. The handler sees only a step's result or its final error."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from ...errors import NonRetryableError, ReplayDivergedError, SoftTimeoutError, message_of
from ...gen.steps_pb2 import (
    STEP_KIND_EVENT,
    STEP_KIND_RUN,
    STEP_KIND_SLEEP,
    STEP_STATUS_TIMED_OUT,
    STEP_STATUS_WAITING,
    StepKind,
)
from ...gen.steps_pb2 import Step as StoredStep
from ...values import annotation_of
from ..replay.branches import Call, branch_scope, digest
from ..run import Interrupted, Run, step_scope
from ..step_log import BACKOFF_PREFIX, RESERVED_PREFIX, StepLog, Stored, Write, try_id
from ..step_options import Step
from ..step_runner import SHORT_BACKOFF_MS, Steps
from ..step_values import step_result
from ..suspender import OpenWait, ReadSteps
from .event_slots import EventSlots
from .names import next_name
from .policy import Policy
from .tries import FinalError, Tries

#: Precedes the task's first record, and selects these rules for all its later runs.
WORKFLOW_MARKER = f"{RESERVED_PREFIX}workflow"
#: A write after a wait's deadline. The mesh stores any later event in the next slot.
OVERDUE_PREFIX = f"{RESERVED_PREFIX}overdue:"
#: The sleep that is the timeout of a wait whose slot already has another wait's deadline.
LIMIT_PREFIX = f"{RESERVED_PREFIX}limit:"


@dataclass(frozen=True)
class NextTry:
    delay_ms: int = 0
    #: The name of a durable sleep, or "" to keep the slot.
    sleep: str = ""


Outcome = Stored | Write | FinalError


class WorkflowSteps(Steps[NextTry | FinalError]):
    def __init__(self, run: Run, log: StepLog, policy: Policy) -> None:
        super().__init__(run, log)
        self._policy, self.tries, self._slots = policy, Tries(run, log), EventSlots(run)
        #: The next try of an outer step reuses these results.
        self._nested_results: dict[str, Write] = {}
        #: Set if the task dies: the final errors that the handler has raised.
        self._raised: list[FinalError] | None = None
        if not log.has(WORKFLOW_MARKER):
            log.append(WORKFLOW_MARKER)

    def _run_with_retries(self, step: Step, function: Callable[[], Any]) -> Any:
        step = self._policy.named(step, self._claim(STEP_KIND_RUN, step.name))
        annotation = annotation_of(function, "return")
        with self._step_call(step.name) as call:
            outcome = self._resume(step.name)
            if call and isinstance(outcome, NextTry):
                self.replay.start(call)
            while isinstance(outcome, NextTry):
                if outcome.sleep:
                    self.suspender.park_blocking(self._backoff_wait(outcome))
                with self._run.working():
                    if outcome.delay_ms and not outcome.sleep:
                        time.sleep(outcome.delay_ms / 1000)
                    outcome = self._try(step, function, annotation, call)
                    if not isinstance(outcome, Write):
                        self.prepare()
            if call:
                stored = outcome if isinstance(outcome, Stored) else None
                self.replay.deliver_blocking(call, _rank_of(outcome), stored)
            return self._receive(outcome, call, annotation)

    async def _arun_with_retries(self, step: Step, function: Callable[[], Any]) -> Any:
        await self.aload()
        step = self._policy.named(step, self._claim(STEP_KIND_RUN, step.name))
        annotation = annotation_of(function, "return")
        with self._step_call(step.name) as call:
            outcome = self._resume(step.name)
            if call and isinstance(outcome, NextTry):
                await self.replay.admit(call)
            while isinstance(outcome, NextTry):
                if outcome.sleep:
                    await self.suspender.park(self._backoff_wait(outcome))
                elif outcome.delay_ms:
                    with self._run.working(), branch_scope(None):
                        await asyncio.sleep(outcome.delay_ms / 1000)
                outcome = await self._atry(step, function, annotation, call, is_shielded=True)
                if not isinstance(outcome, Write):
                    await self.aprepare()
            if call:
                await self.replay.deliver(call, _rank_of(outcome))
            return self._receive(outcome, call, annotation)

    def _resume(self, name: str) -> Outcome | NextTry:
        with self._run.lock:
            self.tries.on_call(f"step {name!r}")
            if result := self.log.find(name) or self._nested_results.get(name):
                return result
            history = self.tries.history(name)
        sleep = self.log.find(BACKOFF_PREFIX + try_id(name, history.total), STEP_KIND_SLEEP)
        if history.used and sleep and sleep.step.status == STEP_STATUS_WAITING:
            return NextTry(sleep=sleep.step.name)
        return history.final or NextTry()

    def _new_failure(self, step: Step, error: Exception) -> NextTry | FinalError:
        if isinstance(error, SoftTimeoutError):
            raise error  # It limits the handler, and has only interrupted the step.
        scope = step_scope.get()
        if self._run.is_stopped() or (scope and scope.parent and scope.parent.is_aborted):
            # The function may have failed because it was asked to stop.
            raise Interrupted("the attempt has ended") from error
        with self._run.lock:
            attempt = self.tries.history(step.name).used + 1
            is_from_nested = bool(self.tries.raised_as(error))
            delay_ms = None if is_from_nested else self._policy.delay_ms(step, attempt, error)
            history = self.tries.add(step.name, error, is_final=delay_ms is None)
            if delay_ms is None or self._run.skips_backoff:
                return history.final or NextTry()
            if delay_ms <= SHORT_BACKOFF_MS or (scope and scope.parent):
                return NextTry(delay_ms)
            sleep = BACKOFF_PREFIX + try_id(step.name, history.total)
            self.log.append_marker(sleep, "", delay_ms, STEP_KIND_SLEEP)
            return NextTry(delay_ms, sleep)

    def _backoff_wait(self, retry: NextTry) -> OpenWait:
        stored = self.log.find(retry.sleep, STEP_KIND_SLEEP)
        return self._open_wait(STEP_KIND_SLEEP, retry.sleep, retry.delay_ms, stored)

    def _receive(self, outcome: Outcome, call: Call | None, annotation: Any) -> Any:
        if isinstance(outcome, FinalError):
            with self._run.lock:
                self.replay.follows_error |= call is not None
                self.tries.on_received(outcome, call)
            raise outcome.error
        with self._run.lock:
            self.tries.on_result(outcome.step.name)
        if call is None and isinstance(outcome, Write):
            self._nested_results[outcome.step.name] = outcome
        return step_result(outcome.step.name, outcome.step.value, annotation)

    def _claim(self, kind: StepKind, name: str) -> str:
        self._validate(kind, name)
        with self._run.lock:
            return next_name(step_scope.get() or self._run.scope, kind, name)

    def _on_call(self, label: str) -> None:
        self.tries.on_call(label)

    async def await_(self, kind: StepKind, name: str, duration_ms: int | None) -> StoredStep:
        if kind != STEP_KIND_EVENT:
            return await super().await_(kind, name, duration_ms)
        await self.aload()
        self._validate(kind, name)
        claim = self._slots.claim(name)
        try:
            if claim.predecessors == 0:
                step = await self._await(kind, claim.slot, duration_ms)
                self._slots.consume(name, claim)
                return step
            limit = LIMIT_PREFIX + digest(f"{claim.predecessors} {claim.slot}")
            while True:
                if duration_ms is None:
                    step = await self._await(kind, claim.slot, None)
                else:
                    step = await self._await_with_limit(claim.slot, limit, duration_ms)
                if step.kind == STEP_KIND_SLEEP:
                    return StoredStep(kind=kind, name=claim.slot, status=STEP_STATUS_TIMED_OUT)
                if step.status != STEP_STATUS_TIMED_OUT:
                    self._slots.consume(name, claim)
                    return step
                # That was the deadline of an earlier wait.
                self._slots.discard(name, claim)
                claim = self._slots.claim(name)
        finally:
            claim.is_released = True

    async def _await_with_limit(self, slot: str, limit: str, duration_ms: int) -> StoredStep:
        """Returns the event or the sleep, whichever finishes first. A replay keeps the winner."""
        event = asyncio.create_task(self._await(STEP_KIND_EVENT, slot, None))
        sleep = asyncio.create_task(self._await(STEP_KIND_SLEEP, limit, duration_ms))
        try:
            await asyncio.wait([event, sleep], return_when=asyncio.FIRST_COMPLETED)
            return (event if event.done() else sleep).result()
        finally:
            event.cancel()
            sleep.cancel()

    def _open_wait(
        self, kind: StepKind, name: str, duration_ms: int | None, stored: Stored | None
    ) -> OpenWait:
        async def check_event(read: ReadSteps, is_due: bool) -> StoredStep | None:
            step = (await read()).get((kind, name))
            if step is None or step.status != STEP_STATUS_WAITING:
                return step
            if not is_due:
                return None
            # An event from just before the deadline may still be on its way into this slot.
            await self.log.flush(self.log.append(OVERDUE_PREFIX + digest(name)))
            return next(
                one for one in await self.log.fetch() if (one.kind, one.name) == (kind, name)
            )

        wait = super()._open_wait(kind, name, duration_ms, stored)
        return replace(wait, check=check_event) if kind == STEP_KIND_EVENT else wait

    def ends_task(self, error: BaseException) -> bool:
        with self._run.lock:
            return isinstance(error, ReplayDivergedError) or bool(self.tries.raised_as(error))

    def finish(self, error: BaseException | None, will_retry: bool) -> None:
        run = self._run
        with run.lock:
            if error is not None:
                self.log.before_append()
            elif not run.assigned.ordered:
                run.overdue_steps.clear()
            if run.fatal_error is None:
                self._store_unused(has_returned=error is None)
            if run.suspension is not None:
                self.replay.record.store()
            elif isinstance(error, Exception):
                self._fail(error, will_retry)

    def _fail(self, error: Exception, will_retry: bool) -> None:
        self._has_failed, self.is_final = True, self.ends_task(error)
        self.replay.void([] if will_retry else self.tries.unhandled_calls(), error)
        if will_retry:
            return
        self._raised = self.tries.raised_as(error)
        for final in filter(self.tries.has_ended_before, self._raised):
            raise NonRetryableError(
                f"step {final.step!r} failed ({message_of(final.error)}), and later steps have "
                "acted on the error. Retry with --from-step and the first step that must run again"
            ) from error

    def store_remaining_failures(self) -> None:
        with self._run.lock:
            if self._raised is not None:
                self.tries.end(self._raised)


def _rank_of(outcome: Outcome) -> int | None:
    """None for an outcome of this run."""
    return None if isinstance(outcome, Write) else outcome.position
