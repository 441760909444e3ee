"""Steps and undos: their tries, timeouts and results."""

import asyncio
import contextvars
import inspect
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, NoReturn

from ..errors import NonRetryableError, SoftTimeoutError, StepTimeoutError, sources_of
from ..gen import workflow_pb2 as pb
from ..gen.steps_pb2 import Suspension
from ..times import seconds_of
from ..tracing import step_span
from ..transport.writer import excuses
from ..type_hints import annotation_of
from .calls import Call, Replay
from .loop import begin_turn
from .mode import Mode, block_on
from .names import UNDO_PREFIX, Arguments, numbered, quoted, resolve_command, shortened, step_key
from .rejections import require_read
from .run import Interrupted
from .run_writer import hand_back
from .scope import Scope, current_branch, current_scope, setting
from .step_options import Step, is_definite, reversal_of
from .step_values import error_json, step_json, step_result, stored_error

#: A backoff up to this long keeps its slot.
SHORT_BACKOFF_MS = 1_000
#: How long the engine waits for a function whose result nothing needs any more.
ABORT_GRACE_SECONDS = 5.0
MAX_LABELS = 40


class StepCall(Call):
    kind = pb.CALL_KIND_STEP
    _arguments: Arguments

    def __init__(
        self,
        replay: Replay,
        scope: Scope,
        name: str,
        mode: Mode,
        step: Step,
        function: Callable[[], Any],
    ) -> None:
        super().__init__(replay, scope, name, mode)
        self.step, self._function, self.digest = step, function, ""
        self.is_harmless = step.undo in (None, "none") and not step.final
        self.is_announced = self.is_suspect = False
        self._context = contextvars.copy_context()
        self._try_scope: Scope | None = None
        self._execution: asyncio.Task[None] | None = None
        self._is_abandoned = self.is_aborted = False

    @classmethod
    async def call(
        cls,
        replay: Replay,
        step: Step,
        function: Callable[[], Any],
        arguments: Arguments,
        mode: Mode,
    ) -> Any:
        with replay.run.lock:
            scope = replay.enter()
            name, is_repeat = scope.claim(cls.kind, step.name)
            call = cls(replay, scope, name, mode, step, function)
            call.check_order(step.name, is_repeat)
            call.declare(reversal_of(step))
            call._check_arguments(arguments, is_repeat)
        if (await call.outcome()).status == pb.CALL_STATUS_FAILED:
            call.raise_final(call.error or stored_error(call.record.value))
        return call.result()

    def result(self) -> Any:
        try:
            return step_result(self.record.value, annotation_of(self._function, "return"))
        except ValueError as error:
            # A fallback must not follow a step that has succeeded.
            self.stop(
                f"the result of step {quoted(self.name)} cannot be restored ({error}): fix its "
                f"type and retry the task, or run {self.resolve_command()} --done with a new --value"
            )

    def key(self) -> str:
        record = self.record
        return record.key or step_key(self.run.key_seed, record.key_name, record.key_salt)

    def _check_arguments(self, arguments: Arguments, is_repeat: bool) -> None:
        """Only the order tells repeated names apart, so it and their arguments must not change."""
        self._arguments, recorded = arguments, self.record.digest
        digest = self.digest = arguments.digest
        is_unordered = self.scope.has_raced and bool(self.record.status)
        self.is_suspect = digest != recorded if digest and recorded else is_unordered
        name = self.scope.prefix + self.step.name
        first = self.replay.reached.get((self.kind, shortened(name)))
        if is_repeat and isinstance(first, StepCall) and arguments.differs_unseen(first._arguments):
            self.journal.stop(
                f"step {quoted(self.name)} repeats a name with another object, which a replay cannot "
                "compare: pass the item's ID as well, or use ctx.each. Then deploy and retry the task"
            )
        if is_repeat or (self.kind, shortened(numbered(name, 2))) in self.journal.calls:
            for call in (first, self):
                if isinstance(call, StepCall) and call.is_suspect:
                    self.journal.stop(
                        f"step {quoted(call.name)} repeats a name, and has other arguments or "
                        "another order than in an earlier run: read the list in a step, and "
                        "process it with ctx.each"
                    )

    def start(self) -> None:
        if self.record.HasField("wake_at_ms") and self.can_suspend:
            self.wait()
        else:
            self.wake()

    def wake(self) -> None:
        if self.can_suspend and self.run.is_draining():
            # The shutdown might interrupt it.
            self.run.suspend(Suspension(known_events=self.journal.state.known_events, snooze_ms=0))
        self.replay.running.add(self)
        if self.is_ordered and (home := self.run.home_loop):
            self._context.run(current_scope.set, None)
            home.call_soon_threadsafe(self._spawn, home, context=self._context.copy())
        else:
            self.is_due = True
            self.signal.set()

    def describe(self, suspension: Suspension) -> None:
        if len(suspension.retries) < MAX_LABELS:
            suspension.retries.append(self.name)

    def abandon(self) -> None:
        """A try continues if a rollback depends on it, or if a sibling's error has cancelled it."""
        self._is_abandoned = True
        if not self.is_ordered:
            self.replay.running.discard(self)
            self.scope.has_unrecorded_race |= self.mode is Mode.ASYNC and not self.scope.is_nested
        elif not (self.is_announced or self.run.is_closed or self.replay.has_unseen_failure()):
            self.abort()
        super().abandon()

    def abort(self) -> None:
        self.is_aborted = True
        if self._try_scope:
            self._try_scope.is_aborted = True
        if (task := self._execution) and not task.done():
            task.get_loop().call_soon_threadsafe(task.cancel)

    def _spawn(self, home: asyncio.AbstractEventLoop) -> None:
        async def execute() -> None:
            try:
                await self.execute()
            except BaseException as error:
                # The handler would have received this, had it called the function itself.
                if not (self.is_aborted or isinstance(error, Interrupted)):
                    self.run.fail(error)
                raise Interrupted from None

        def on_done(task: asyncio.Task[None]) -> None:
            with self.run.lock:
                if task.cancelled():
                    self.replay.running.discard(self)
                    self.replay.busy.discard(self)
                    self.replay.on_change()

        self._execution = home.create_task(execute())
        self._execution.add_done_callback(on_done)

    async def execute(self) -> None:
        """Tries until the step has an outcome, or must wait."""
        while (delay_ms := await self._try()) is not None:
            if self.can_suspend and delay_ms > SHORT_BACKOFF_MS and not self._is_abandoned:
                with self.run.lock:
                    self.wait(delay_ms)
                return
            await self.mode.until(self._is_unwanted, 0 if self.run.is_strict else delay_ms / 1000)
            if self._is_unwanted():
                raise Interrupted("the run has ended")
        with self.run.lock:
            self.finish()

    def resume_in_rollback(self) -> None:
        """The handler has unwound, so the rollback itself executes the step."""
        self.scope = Scope(self.run, self.scope.prefix)
        self._is_abandoned, self.is_aborted, self.can_suspend = False, False, True

    def _is_unwanted(self) -> bool:
        return self._is_abandoned or self.run.is_halted or self.run.is_cancelled()

    async def _try(self) -> int | None:
        """Returns the delay until the next try, or None once there is an outcome."""
        prefix = f"{shortened(self.record.key_name)}/"
        scope = self._try_scope = Scope(self.run, prefix, self.scope, self.key)
        scope.is_aborted = self.is_aborted
        scope.is_last_try = self.replay.policy.is_last(self.step, self.record.failed_tries + 1)
        self.run.check(scope)
        is_undeclared = self.reversal == pb.REVERSAL_UNSPECIFIED and self.replay.has_undos
        is_declared = self.reversal in (pb.REVERSAL_UNDO, pb.REVERSAL_FINAL)
        if (
            (is_declared or is_undeclared)
            and self.kind == pb.CALL_KIND_STEP
            and not self.scope.is_nested
        ):
            self.is_announced = True
            self.write(pb.FACT_TYPE_STARTED, key=self.key(), digest=self.digest)
        await self.journal.flush(self.mode)
        with self.run.lock:
            self.run.tries.add(scope)
        delay_ms = None
        try:
            delay_ms = await self._call_and_record(scope)
        finally:
            with self.run.lock:
                self.run.tries.remove(scope, is_retried=delay_ms is not None)
        return delay_ms

    async def _call_and_record(self, scope: Scope) -> int | None:
        started_at = time.monotonic()
        try:
            with step_span(self.record.key_name):
                value = await self._call_with_timeout(scope)
        except Exception as error:
            delay_ms = self._record_failure(error, _elapsed_ms(started_at))
            if delay_ms is not None and scope.is_aborted and not self.run.is_strict:
                await self.mode.until(self.replay.overdue[-1], ABORT_GRACE_SECONDS)
            return delay_ms
        self.run.check(scope)  # A function that was asked to stop may have returned early.
        scope.has_succeeded = True
        self._record_result(value, _elapsed_ms(started_at))
        return None

    async def _call_with_timeout(self, scope: Scope) -> Any:
        """The function may ignore its timeout, so it then gets a thread or task of its own."""
        if (timeout := self.step.timeout or self.replay.policy.defaults.timeout) is None:
            return await self._call(scope)
        scope.has_timeout, seconds = True, seconds_of(timeout)
        outcome: Future[Any] | asyncio.Task[Any]
        if self.mode is Mode.ASYNC:
            outcome = asyncio.create_task(self._call(scope))
            try:
                await asyncio.wait([outcome], timeout=seconds)
            finally:
                outcome.cancel()
        else:
            outcome = _call_in_thread(self._call(scope), seconds)
        if outcome.done():
            return outcome.result()
        scope.is_aborted = True
        self.replay.overdue.append(outcome.done)
        raise StepTimeoutError(f"step {self.name!r} did not finish within {seconds} s")

    async def _call(self, scope: Scope) -> Any:
        with setting(current_scope, scope):
            scope.owner = current_branch()
            begin_turn(scope)
            value = self._function()
            if self.mode is Mode.ASYNC and inspect.isawaitable(value):
                value = await value
            elif inspect.iscoroutine(value):
                value.close()
                raise NonRetryableError(f"step {self.name!r} is async; use `await astep(...)`")
            require_read(scope)
            return value

    def _record_result(self, value: Any, duration_ms: int) -> None:
        try:
            text = step_json(value, annotation_of(self._function, "return"))
        except Exception as error:
            if isinstance(error, SoftTimeoutError):
                raise
            self.stop(
                f"step {quoted(self.name)} has taken effect, but its result cannot be stored "
                f"({error}): return plain data, deploy and retry the task, which calls it again "
                f"with the same key, or run {self.resolve_command()} --done with its --value"
            )
        self.journal.has_progressed = True
        self.write(pb.FACT_TYPE_COMPLETED, text, digest=self.digest, duration_ms=duration_ms)

    def _record_failure(self, error: Exception, duration_ms: int) -> int | None:
        run = self.run
        if isinstance(error, SoftTimeoutError):
            raise error  # It limits the handler, and has only interrupted the step.
        if excuses(run.assigned.type, error):
            hand_back(run)
        is_aborted = self.is_aborted or any(one.is_aborted for one in self.scope.lineage())
        is_unwinding = self.is_ordered and self._is_abandoned and (run.error or run.suspension)
        if is_aborted or is_unwinding or run.is_halted or run.is_cancelled():
            # The function may have failed because it was asked to stop, or has lost its client.
            raise Interrupted("the run has ended") from error
        delay_ms = self.replay.policy.delay_ms(self.step, self.record.failed_tries + 1, error)
        if nested := [one for one in self.replay.failures_in(error) if one.scope.is_nested]:
            delay_ms = None
        has_timed_out = any(isinstance(one, StepTimeoutError) for one in sources_of(error))
        is_uncertain = has_timed_out or any(one.is_uncertain for one in nested)
        self.error = error
        self.is_uncertain = (self.is_uncertain or is_uncertain) and not is_definite(error)
        self.write(
            pb.FACT_TYPE_FAILED if delay_ms is None else pb.FACT_TYPE_TRY_FAILED,
            error_json(error, is_replayed=delay_ms is None),
            key=self.key(),
            digest=self.digest,
            delay_ms=delay_ms,
            duration_ms=duration_ms,
            is_uncertain=is_uncertain,
            is_definite=is_definite(error),
        )
        return delay_ms

    def stop(self, reason: str) -> NoReturn:
        """The enclosing steps must not record a result that lacks this one."""
        for scope in self.scope.lineage():
            scope.is_aborted |= scope.is_nested
        self.journal.stop(reason, self.fact(key=self.key()))


class UndoCall(StepCall):
    kind = pb.CALL_KIND_UNDO

    def __init__(self, undone: Any, mode: Mode) -> None:
        """:param undone: a step or an invocation"""

        def undo(result: Any) -> Any:
            returned = undone.step.undo(result)
            if not inspect.isawaitable(returned):
                return None
            return discard(returned) if mode is Mode.ASYNC else asyncio.run(discard(returned))

        async def discard(returned: Any) -> None:
            await returned

        function = partial(undo, undone.result())
        super().__init__(undone.replay, undone.scope, undone.name, mode, undone.step, function)

    def resolve_command(self) -> str:
        return resolve_command(self.run.assigned.task_id, UNDO_PREFIX + self.name)


def _call_in_thread(call: Any, seconds: float) -> Future[Any]:
    outcome: Future[Any] = Future()

    def work() -> None:
        try:
            outcome.set_result(block_on(call))
        except BaseException as error:
            outcome.set_exception(error)

    context = contextvars.copy_context()
    thread = threading.Thread(target=context.run, args=(work,), name="taskmesh-step", daemon=True)
    thread.start()
    thread.join(seconds)
    return outcome


def _elapsed_ms(started_at: float) -> int:
    return round((time.monotonic() - started_at) * 1000)
