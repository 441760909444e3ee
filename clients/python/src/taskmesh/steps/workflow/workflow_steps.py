"""The steps and waits of a workflow. The handler sees only a step's result or its final error."""

from __future__ import annotations

import asyncio
import logging
import math
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NoReturn, cast

from ...errors import (
    NonRetryableError,
    ReplayDivergedError,
    SoftTimeoutError,
    UnstorableResultError,
    message_of,
)
from ...gen.steps_pb2 import (
    STEP_KIND_EVENT,
    STEP_KIND_RUN,
    STEP_KIND_SLEEP,
    STEP_STATUS_TIMED_OUT,
    STEP_STATUS_WAITING,
    StepKind,
)
from ...gen.steps_pb2 import Step as StoredStep
from ...transport.writer import excuses
from ...values import annotation_of
from ..inference.interface import Inference
from ..mode import Mode
from ..progress import ReplayedProgress
from ..replay.branches import Call, branch_scope, digest
from ..replay.turns import Turn
from ..run import Interrupted, Run, step_scope
from ..step_log import BACKOFF_PREFIX, RERUN_PREFIX, RESERVED_PREFIX, StepLog, Stored, Write, try_id
from ..step_options import Step, reject_undo
from ..step_runner import SHORT_BACKOFF_MS, Steps, step_label, wait_label
from ..step_values import step_result, storing_problem
from ..suspender import OpenWait, ReadSteps
from .child_record import ChildRecord
from .event_slots import EventSlots
from .invocations import limit_child_events
from .names import NOUNS
from .patches import Patches
from .policy import Policy
from .recorded_path import RecordedPath
from .rollback import Rollback
from .scopes import Scopes
from .tries import HANDLED_PREFIX, FinalError, Tries
from .undo_record import UndoRecord, first_generation
from .undoable_try import UndoableTry
from .undos import Undos

logger = logging.getLogger("taskmesh")

MAX_LOGGED_STEPS = 10
#: Precedes the task's first record, and selects these rules for all its later runs.
WORKFLOW_MARKER = f"{RESERVED_PREFIX}workflow"
#: A write after a wait's deadline. The mesh stores any later event in the next slot.
OVERDUE_PREFIX = f"{RESERVED_PREFIX}overdue:"
#: The sleep that is the timeout of a handle, or of a wait whose slot has another wait's deadline.
LIMIT_PREFIX = f"{RESERVED_PREFIX}limit:"


@dataclass(frozen=True)
class NextTry:
    delay_ms: int = 0
    #: The name of a durable sleep, or "" to keep the slot.
    sleep: str = ""


Outcome = Stored | Write | FinalError


class WorkflowSteps(Steps[NextTry | FinalError]):
    def __init__(self, run: Run, log: StepLog, policy: Policy, inference: type[Inference]) -> None:
        super().__init__(run, log)
        if not log.has(WORKFLOW_MARKER):
            log.append(WORKFLOW_MARKER)
        replay = self.replay
        self.policy, self.tries = policy, Tries(run, log, replay.record.is_nested)
        self.undo_record = UndoRecord(log, run.assigned.fence)
        self.inference = inference(run, log, replay, self.undo_record)
        self.scopes, self.children = Scopes(run, self.inference), ChildRecord(log)
        self._slots = EventSlots(run, self.scopes.top)
        self._path = RecordedPath(run, log, replay, self.children, self.undo_record)
        self._patches = Patches(log, self._path)
        self.progress = ReplayedProgress(lambda: bool(self._path.ahead or replay.open))
        self.rollback: Rollback | None = None
        if self.undo_record.is_rolling_back:
            undos = Undos(run, self, self.undo_record)
            self.rollback = Rollback(run, log, replay, self.scopes, undos, self._is_retryable)
        #: The next try of an outer step reuses these results.
        self._nested_results: dict[str, Write] = {}
        #: Set if the task dies: the final errors that it dies of.
        self._blamed: list[FinalError] | None = None
        log.before_append = self._store_pending

    def stop_unstored(self, cause: str) -> NoReturn:
        command = f"taskmesh retry {self._run.assigned.task_id} --failed"
        effect = ". The step has taken effect"  # A child's error has the same advice.
        message = (
            f"{cause.partition(effect)[0]}{effect}. If it has an undo, reverse it yourself, "
            f"because it gets a new key. To run it again, run `{command}`"
        )
        self._run.abort(UnstorableResultError(message))

    async def _commit(self, name: str, value: Any, annotation: Any, ms: int, mode: Mode) -> Write:
        """The function has succeeded, so no error from here on may look like its failure."""
        outermost = (step_scope.get() or self._run.scope).outermost
        if outermost.is_unstored:
            raise Interrupted("the attempt has failed")
        try:
            return await super()._commit(name, value, annotation, ms, mode)
        except Exception as error:
            is_excused = isinstance(error, SoftTimeoutError) or excuses(
                self._run.assigned.type, error
            )
            if is_excused or self.rollback:
                raise
            step, cause = outermost.step or name, storing_problem(name, error)
        with self._run.lock:
            outermost.is_unstored = outermost.is_aborted = True
            self.tries.add_unstored(step, cause)
            self.stop_unstored(cause)

    def patched(self, name: str) -> bool:
        self._validate(STEP_KIND_RUN, name)
        with self._run.lock:
            return self._patches.decide(self.scopes.names, name)

    async def admit(self, call: Call, mode: Mode) -> None:
        if self.rollback:
            await self.rollback.hold(mode)
        await self.replay.admit(call, mode)
        self.before_effect(call)

    def before_effect(self, call: Call) -> None:
        with self._run.lock:
            self.progress.has_caught_up = True
            self._path.before_effect(call.label, self.scopes.top.callers.is_alone)
            if call.key in self.replay.record.ranks:
                # It runs again after a retry, so its outcome gets a new place in the order.
                self.replay.record.void([call.key])

    def on_rolled_back(self) -> None:
        """If nothing can have compensated for the errors, a plain retry acts as `--failed`."""
        with self._run.lock:
            is_safe = self._path.has_only_uncompensated_errors(self.inference.items.kind_of)
            if is_safe and not self.undo_record.unstored:
                self.log.append_json(RERUN_PREFIX, None)

    async def run_undo(
        self, step: Step, function: Callable[[], Any], mode: Mode
    ) -> Exception | None:
        self.progress.has_caught_up = True
        outcome = await self._retry(step, function, None, self.resume(step.name), mode)
        return outcome.error if isinstance(outcome, FinalError) else None

    async def _run_with_retries(self, step: Step, function: Callable[[], Any], mode: Mode) -> Any:
        await self.load(mode)
        annotation = annotation_of(function, "return")
        step = self._named(step, function, annotation)
        if (placeholder := self.skipped_step(step.name)) is not None:
            return placeholder
        with self._step_call(step.name) as call:
            outcome = self.resume(step.name)
            if call is None and mode is Mode.ASYNC:
                await self._await_nested_turn(outcome)
            elif call and self.must_start(outcome):
                await self.admit(call, mode)
            outcome = await self._retry(step, function, call, outcome, mode)
            text = await self.deliver(outcome, call, mode)
        try:
            return step_result(step.name, text, annotation)
        except NonRetryableError as error:
            if self.rollback:
                raise
            self._run.abort(error)  # A fallback must not follow a step that has succeeded.

    def _named(self, step: Step, function: Callable[[], Any], annotation: Any) -> Step:
        """Returns the step under its stored name, and registers its undo."""
        self._validate(STEP_KIND_RUN, step.name)
        if is_nested := step_scope.get() is not None:
            reject_undo(step)
        with self._run.lock:
            claimed = self.scopes.names.claim(STEP_KIND_RUN, step.name, function)
            *undone, name = self.undo_record.generations(claimed)
            if self.rollback and undone and not self.undo_record.is_announced(name):
                name = undone.pop()  # Its result may lead to a step whose undo has failed.
            self.pass_undone(name, undone)
            step = self.policy.named(step, name)
            if is_nested:
                self._on_call(step_label(name))
            elif self.rollback or self.log.has(name):
                self.add_undo(step, lambda text: step_result(name, text, annotation))
            return step

    def pass_undone(self, name: str, undone: list[str]) -> None:
        self.inference.kept.on_step(name, undone)
        for earlier in undone:
            self.reach(step_label(earlier))
            self.replay.counts[step_label(earlier)] += 1

    def add_undo(self, step: Step, restore: Callable[[str], Any]) -> None:
        """For a step whose function this run does not call. Hold the run's lock."""
        has_started = self.log.has(step.name) or not self.rollback
        if step.undo and has_started and not self.undo_record.is_announced(step.name):
            self.undo_record.announce(step.name, 0)
        if self.rollback:
            self.rollback.undos.collect(step, restore)

    def skipped(self, label: str) -> Any:
        """The placeholder for a call without an outcome, if a rollback skips it, and else None."""
        with self._run.lock:
            if self.rollback is None or step_scope.get() or not self._is_added(label):
                return None
            caller = self.scopes.top.callers.current()
            placeholder = self.rollback.skips.placeholder(label, caller)
            if placeholder is not None and label.partition(" ")[0] in NOUNS.values():
                caller.on_skipped()
            return placeholder

    def _is_added(self, label: str) -> bool:
        rollback = self.rollback
        return rollback is not None and self._path.is_added_before(label, rollback.undos.missing)

    def skipped_step(self, name: str, label: str = "") -> Any:
        if self.rollback is None or self.log.has(name):
            return None
        with self._run.lock:
            final = self.tries.history(name).final
            if self.undo_record.late_result(name) or (final and self.tries.is_handled(final.id)):
                return None
            return self.skipped(label or step_label(name))

    async def _await(
        self, kind: StepKind, name: str, duration_ms: int | None, mode: Mode
    ) -> StoredStep:
        """Records identify the tasks of `_await_with_limit` by the name of this method."""
        if self.rollback and not name.startswith(RESERVED_PREFIX):
            is_over = (stored := self.log.find(name, kind)) and self._finished_wait(stored)
            if not is_over and (placeholder := self.skipped(wait_label(kind, name))) is not None:
                return cast(StoredStep, placeholder)
        return await super()._await(kind, name, duration_ms, mode)

    def must_start(self, outcome: Outcome | NextTry) -> bool:
        """A rollback also holds the calls whose outcomes cannot lead to another undo."""
        if self.rollback is None or isinstance(outcome, NextTry):
            return isinstance(outcome, NextTry)
        is_last = isinstance(outcome, FinalError) and not self.tries.is_handled(outcome.id)
        return is_last or self.rollback.undos.are_ready

    async def _retry(
        self,
        step: Step,
        function: Callable[[], Any],
        call: Call | None,
        outcome: Outcome | NextTry,
        mode: Mode,
    ) -> Outcome:
        async def execute(body: Callable[[], Any]) -> Outcome | NextTry:
            body = partial(self.scopes.call if mode is Mode.BLOCKING else self.scopes.acall, body)
            tried = await self._try(step, body, annotation, call, mode, is_shielded=not step.undo)
            if not isinstance(tried, Write):
                await self.prepare(mode)
            return tried

        while isinstance(outcome, NextTry):
            annotation = annotation_of(function, "return")
            if outcome.sleep:
                await self.suspender.park(self._backoff_wait(outcome), mode)
            with self._run.working():
                if outcome.delay_ms and not outcome.sleep:
                    with branch_scope(None):
                        await mode.sleep(outcome.delay_ms / 1000)
                if step.undo:
                    self._run.check()
                    self._stop_if_draining(call)
                    number = self.tries.history(step.name).total + 1
                    announce = partial(self.undo_record.announce, step.name, number)
                    undoable = UndoableTry(self._run, self.replay, function, announce)
                    outcome = await undoable.run(execute, mode)
                else:
                    outcome = await execute(function)
        return outcome

    def _stop_if_draining(self, call: Call | None) -> None:
        if self.rollback and (scope := step_scope.get()) and scope.parent is None:
            self.rollback.before_try()
        super()._stop_if_draining(call)

    async def _await_nested_turn(self, outcome: Outcome | NextTry) -> None:
        """When an outer step runs again, its parallel steps finish in the order of their commits."""
        if self.scopes.names.may_replay_branches():
            position = None if isinstance(outcome, NextTry) else outcome.position
            await self.replay.turns.wait(Turn(position or math.inf, bool, list))

    def resume(self, name: str) -> Outcome | NextTry:
        with self._run.lock:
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
            delay_ms = None if is_from_nested else self.policy.delay_ms(step, attempt, error)
            history = self.tries.add(step.name, error, is_final=delay_ms is None)
            if delay_ms is None or self._run.skips_backoff:
                return history.final or NextTry()
            needs_run = self.rollback and self.rollback.undos.needs_new_run(delay_ms)
            if (delay_ms <= SHORT_BACKOFF_MS and not needs_run) or (scope and scope.parent):
                return NextTry(delay_ms)
            sleep = BACKOFF_PREFIX + try_id(step.name, history.total)
            self.log.append_marker(sleep, "", delay_ms, STEP_KIND_SLEEP)
            return NextTry(delay_ms, sleep)

    def open_limit(self, name: str, duration_ms: int) -> OpenWait:
        """The sleep that limits another wait."""
        if (stored := self.log.find(name, STEP_KIND_SLEEP)) is None:
            self.log.append_marker(name, "", duration_ms, STEP_KIND_SLEEP)
        return self._open_wait(STEP_KIND_SLEEP, name, duration_ms, stored)

    def _backoff_wait(self, retry: NextTry) -> OpenWait:
        stored = self.log.find(retry.sleep, STEP_KIND_SLEEP)
        wait = self._open_wait(STEP_KIND_SLEEP, retry.sleep, retry.delay_ms, stored)
        if self.rollback:
            self._run.suspend(wait.suspension)  # Only this undo is running.
        return wait

    async def deliver(self, outcome: Outcome, call: Call | None, mode: Mode) -> str:
        """Returns the JSON text of a result, or raises a final error."""
        if call and mode is Mode.ASYNC and self.rollback and isinstance(outcome, FinalError):
            await self.rollback.postpone_error(self.log.position_of(HANDLED_PREFIX + outcome.id))
        if call:
            rank = None if isinstance(outcome, Write) else outcome.position
            await self.replay.deliver(call, rank, mode, outcome)
        with self._run.lock:
            if isinstance(outcome, FinalError):
                self.replay.follows_error |= call is not None
                caller = self.scopes.names.callers.current()
                self.tries.on_received(outcome, call, caller)
                if call:
                    self.inference.items.on_error(outcome.step)
                raise outcome.error
            if isinstance(outcome, Stored):
                self.progress.on_stored_result()
            self.inference.kept.on_result(outcome)
            self.tries.on_result(outcome.step.name)
            self.inference.items.on_result(first_generation(outcome.step.name), outcome.step.value)
        if call is None and isinstance(outcome, Write):
            self._nested_results[outcome.step.name] = outcome
        return outcome.step.value

    def _claim(self, kind: StepKind, name: str) -> str:
        self._validate(kind, name)
        with self._run.lock:
            return self.scopes.names.claim(kind, name)

    def _on_call(self, label: str) -> None:
        self.tries.on_call(label, self.scopes.names.callers.current())
        if step_scope.get() is None:
            self.inference.items.on_call(label)
        self.reach(label)

    def reach(self, label: str) -> None:
        """Advances the caller along the recorded path. Hold the run's lock."""
        if (recorded := self._path.reach(label)) and not self._is_added(label):
            callers = self.scopes.top.callers
            caller = callers.current()
            caller.cursor = recorded.position
            was_delivered = self.replay.next_key(label) in self.replay.record.ranks
            caller.is_replaying = was_delivered or callers.is_alone

    def _store_pending(self) -> None:
        self._patches.store()
        self.children.store()

    def on_return(self, result: Any) -> Any:
        with self._run.lock:
            self.progress.has_caught_up = True
            if not self._run.ended.is_set():
                self._path.on_return()
        return result

    async def wait(
        self, kind: StepKind, name: str, duration_ms: int | None, mode: Mode
    ) -> StoredStep:
        if kind != STEP_KIND_EVENT or mode is Mode.BLOCKING:
            return await super().wait(kind, name, duration_ms, mode)
        await self.load(mode)
        self._validate(kind, name)
        claim = self._slots.claim(name)
        try:
            if claim.predecessors == 0:
                step = await self._await(kind, claim.slot, duration_ms, mode)
                self._slots.consume(name, claim)
                return step
            limit = LIMIT_PREFIX + digest(f"{claim.predecessors} {claim.slot}")
            while True:
                if duration_ms is None:
                    step = await self._await(kind, claim.slot, None, mode)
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
        event = asyncio.create_task(self._await(STEP_KIND_EVENT, slot, None, Mode.ASYNC))
        sleep = asyncio.create_task(self._await(STEP_KIND_SLEEP, limit, duration_ms, Mode.ASYNC))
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

    def _is_retryable(self, error: Exception) -> bool:
        return self.policy.is_retryable(error) and not self.ends_task(error)

    def finish(self, error: BaseException | None, will_retry: bool) -> None:
        run = self._run
        with run.lock:
            if error is not None:
                self.log.before_append()
            elif not run.assigned.ordered:
                run.overdue_steps.clear()
            if run.fatal_error is None and not self.rollback:
                self._store_unused(has_returned=error is None)
            if run.suspension is not None:
                limit_child_events(run.suspension)
                self.replay.record.store()
            elif isinstance(error, Exception):
                self._fail(error, will_retry)

    def _fail(self, error: Exception, will_retry: bool) -> None:
        self._has_failed, self.is_final = True, self.ends_task(error)
        self.replay.void([] if will_retry else self.tries.unhandled_calls(), error)
        raised = self.tries.raised_as(error)
        if not raised and self._run.fatal_error is None:
            self._path.on_error()
        if will_retry:
            return
        self._blamed = (
            [] if self._run.fatal_error else self.tries.blamed_for(error, self.inference.items)
        )
        if not self._run.fatal_error:
            self.inference.items.on_death({first_generation(one.step) for one in self._blamed})
        command = f"taskmesh retry {self._run.assigned.task_id}"
        for final in self._blamed[:MAX_LOGGED_STEPS]:
            logger.warning(
                "step %r failed: %s: %s. To run the failed steps again, run `%s --failed`",
                final.step,
                type(final.error).__name__,
                message_of(final.error),
                command,
            )
        for final in filter(self.tries.has_ended_before, [] if self.rollback else raised):
            first = next((one.name for one in self._path.calls.values() if one.name), final.step)
            raise NonRetryableError(
                f"step {final.step!r} failed ({message_of(final.error)}), and later steps have "
                f"acted on the error. To run only the failed steps again, run `{command} --failed`. "
                f"{self._path.children_hint()}"
                "If those later steps undid earlier work, name the first step that must run again, "
                f"as in `{command} --from-step {shlex.quote(first)}`"
            ) from error

    def store_remaining_failures(self) -> None:
        with self._run.lock:
            if self._blamed is not None:
                self.tries.end(self._blamed)
