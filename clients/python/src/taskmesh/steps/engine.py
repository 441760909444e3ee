"""Runs a handler against its journal, and finishes what the handler leaves behind."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, NoReturn

from ..errors import NonRetryableError
from ..gen import workflow_pb2 as pb
from ..gen.steps_pb2 import Suspension
from ..transport.green_threads import wait_for
from .calls import REPLAY_NOW, Replay
from .child_waits import ResultTypes
from .family import Family
from .journal import Journal
from .loop import begin_turn, run_in_helper_loop, running_loop
from .mode import Mode
from .names import quoted
from .rejections import require_read
from .request import Request
from .rollback import roll_back
from .run import KEY_HOLD_SECONDS, Interrupted, Run
from .run_writer import RunWriter
from .scheduler import Scheduler
from .scope import current_branch, current_scope, setting
from .step import ABORT_GRACE_SECONDS, StepCall
from .step_options import Policy, Step
from .waits import TimerCall

DEADLOCK = (
    "every slot of the worker waits for a child that needs one: use invoke instead of result(), "
    "which releases the slot"
)


class Parts(NamedTuple):
    replay: Replay
    scheduler: Scheduler
    family: Family


class Engine:
    """A handler that makes no call uses only the run and an empty journal.

    :param defaults: None unless the handler is declared as a workflow
    """

    def __init__(
        self,
        run: Run,
        result_types: ResultTypes,
        defaults: Step | None,
        retry_on: tuple[type[BaseException], ...] | None,
    ) -> None:
        self.run, self.result_types = run, result_types
        self.journal, self.writer = Journal(run), RunWriter(run)
        self.is_workflow = self.writer.is_workflow = defaults is not None
        #: Whether a coroutine gets a loop of the engine's if it was started on another one.
        self.needs_own_loop = self.is_workflow
        self.is_in_batch = False
        self._policy = partial(Policy, run.assigned, defaults or Step(""), retry_on)
        self.parts_if_used: Parts | None = None
        #: The IDs of the tasks whose handles a workflow waits for, by the future of each wait.
        self.handle_waits: dict[Future[Any], str] = {}
        self._is_in_handler = False
        self._cancelled_owner: asyncio.Task[Any] | None = None
        run.on_close = self._on_close

    @property
    def parts(self) -> Parts:
        with self.run.lock:
            if self.parts_if_used is None:
                replay = Replay(self.run, self.journal, self._policy())
                self.parts_if_used = Parts(replay, Scheduler(replay), Family(replay))
                self.parts_if_used.scheduler.follow(self.run.scope)
            if self.journal.load_error is not None:
                self.journal.give_up(self.journal.load_error)
            return self.parts_if_used

    @property
    def replay(self) -> Replay:
        """For a call that the journal records. The task's other calls then wait out outages too."""
        if self.is_in_batch:
            raise NonRetryableError("a batch handler has no steps or waits; use @app.workflow")
        self.writer.is_workflow = True
        if self.run.is_strict and self.run.home_loop and not self.run.loop:
            self.run.suspend(REPLAY_NOW)  # In a loop of the engine's, as `taskmesh worker` would.
        return self.parts.replay

    @property
    def is_replaying(self) -> bool:
        """Whether an earlier run has already executed the caller's code."""
        scope = self.run.caller_scope()
        if scope.is_nested or not self.journal.calls or self.journal.load_error:
            return False
        is_past = not scope.has_inserted and self.parts.replay.is_before_position(scope)
        return is_past or self.journal.is_rolling_back

    @property
    def awaited_child(self) -> str:
        """The ID of a child whose handle blocks the run. It is empty if there is none."""
        running = len(self.parts_if_used.replay.running) if self.parts_if_used else 0
        waits = list(self.handle_waits.values())
        return waits[0] if waits and running <= len(waits) else ""

    def on_deadlock(self) -> None:
        """Fails the attempt, which frees the slot. A retry finds the child again."""
        if waits := list(self.handle_waits):
            with suppress(Interrupted):
                self.run.fail(RuntimeError(DEADLOCK))
            for wait in waits:
                wait.cancel()

    async def in_order(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Awaits the SDK's own I/O in the task's loop, without disturbing the order of calls."""
        if self.run.loop is None or self.run.home_loop is None or self.run.has_finished:
            return await work
        return await Request.send(self.parts.replay, lambda _: work, Mode.ASYNC, self.run.home_loop)

    async def wait_for_handle(self, id: str, work: Coroutine[Any, Any, Any], mode: Mode) -> Any:
        """Keeps the slot, and lets the worker look for a deadlock."""
        self.handle_waits[future := self.run.connection.background.start(work)] = id
        try:
            return await asyncio.wrap_future(future) if mode is Mode.ASYNC else wait_for(future)
        except CancelledError:
            raise Interrupted("the attempt has failed") from None
        finally:
            del self.handle_waits[future]
            future.cancel()

    def ends_task(self, error: BaseException) -> bool:
        parts = self.parts_if_used
        return parts is not None and bool(parts.replay.failures_in(error))

    def snooze(self, delay_ms: int) -> NoReturn:
        self.run.check(scope := self.run.caller_scope())
        if self.journal.is_rolling_back and not scope.is_nested:
            self.run.close()
            raise Interrupted("the task is being rolled back")
        self.run.suspend(Suspension(snooze_ms=delay_ms))

    async def load(self, mode: Mode) -> None:
        """Call it before any application code."""
        if self.run.assigned.resumed:
            with suppress(Interrupted):
                await self.run.call(self.journal.load(), mode)

    async def call(self, handler: Callable[[], Any], mode: Mode) -> Any:
        """Returns the handler's result, or raises what has ended the run."""
        run = self.run
        run.home_loop = asyncio.get_running_loop() if mode is Mode.ASYNC else None
        try:
            if run.home_loop and self.needs_own_loop and running_loop() is None:
                result, error = await run_in_helper_loop(partial(self._call_handler, handler, mode))
            else:
                result, error = await self._call_handler(handler, mode)
            if self.parts_if_used or self.journal.is_rolling_back:
                with suppress(Interrupted):
                    await self._finish(self.parts.replay, error, mode)
            if self.journal.sequence:
                with suppress(Interrupted):
                    await self.journal.flush(mode)
        finally:
            run.has_finished = True
            self._abort_steps(lambda _: True)
        if run.suspension is not None:
            raise Interrupted("the task is suspended")
        if error := run.error or error:
            raise error
        run.has_completed = True
        return result

    async def _call_handler(
        self, handler: Callable[[], Any], mode: Mode
    ) -> tuple[Any, BaseException | None]:
        run, scope, loop = self.run, self.run.scope, running_loop()
        outer_turn = loop.turn if loop else None
        run.loop = loop if mode is Mode.ASYNC else None
        scope.owner, scope.is_marked = current_branch(), scope.is_marked and bool(scope.open_calls)
        try:
            if self.journal.state.HasField("stop"):
                self.journal.obey(self.journal.state.stop)
            has_history = self.journal.calls or (self.is_workflow and self.journal.load_error)
            if self.parts_if_used or has_history:
                self.parts.scheduler.follow(scope)
            if run.is_closed:
                raise Interrupted("the run has ended")
            with setting(current_scope, scope):
                self._is_in_handler = True
                begin_turn(scope)
                result = handler() if mode is Mode.BLOCKING else await handler()
            if self.is_workflow:
                require_read(scope)
            return result, None
        except GeneratorExit:
            raise
        except BaseException as error:
            return None, error
        finally:
            self._is_in_handler = False
            if self._cancelled_owner:
                self._cancelled_owner.uncancel()
            begin_turn(outer_turn if mode is Mode.BLOCKING else None)
            if self.parts_if_used:
                run.close()
                with run.lock:
                    for one in list(self.parts_if_used.replay.scopes):
                        self.parts_if_used.scheduler.release(one)

    def _on_close(self) -> None:
        """Interrupts everything that waits for a call. The caller holds the run's lock."""
        owner = self.run.scope.owner
        if self.run.loop and isinstance(owner, asyncio.Task) and owner is not current_branch():
            self.run.loop.call_soon_threadsafe(self._interrupt, owner)
        elif self.run.loop:
            self._interrupt(None)
        else:
            self._wake_calls()

    def _interrupt(self, owner: asyncio.Task[Any] | None) -> None:
        """The cancellation comes first, so that `asyncio.wait` cannot return to the handler."""
        if owner is not None and self._is_in_handler and not owner.cancelling():
            self._cancelled_owner = owner
            owner.cancel()
        self._wake_calls()

    def _wake_calls(self) -> None:
        with self.run.lock:
            for scope in self.parts_if_used.replay.scopes if self.parts_if_used else ():
                for call in scope.open_calls:
                    call.signal.set()

    def _abort_steps(self, must_abort: Callable[[StepCall], bool]) -> None:
        with self.run.lock:
            for call in list(self.parts_if_used.replay.running) if self.parts_if_used else ():
                if isinstance(call, StepCall) and must_abort(call):
                    call.abort()

    async def _finish(self, replay: Replay, error: BaseException | None, mode: Mode) -> None:
        run = self.run
        is_done = error is None and not (
            run.error or run.suspension or self.journal.is_rolling_back
        )
        if is_done:
            self._abort_steps(lambda call: not call.is_announced)
        await self._drain(replay, mode)
        if is_done:
            replay.check_completion()
        if is_done or run.error or run.suspension or run.is_cancelled():
            return
        if self.journal.is_rolling_back:
            replay.waiting.clear()
            await roll_back(replay, error, mode)
        if error is not None:
            self._record_failure(replay, error)

    async def _drain(self, replay: Replay, mode: Mode) -> None:
        def has_wanted_tries() -> bool:
            calls = replay.running.copy()
            return any(not (isinstance(one, StepCall) and one.is_aborted) for one in calls)

        run = self.run
        await mode.until(lambda: not has_wanted_tries() or run.is_halted or run.is_cancelled())
        self._abort_steps(lambda _: True)
        await mode.until(lambda: not replay.running or run.is_halted, ABORT_GRACE_SECONDS)
        if run.assigned.ordered:
            await mode.until(lambda: all(done() for done in replay.overdue), KEY_HOLD_SECONDS)

    def _record_failure(self, replay: Replay, error: BaseException) -> None:
        for call in self.run.scope.unseen:
            if isinstance(call, TimerCall):
                call.restart()
        failures = replay.failures_in(error)
        for call in failures:
            is_final = call.reversal == pb.REVERSAL_FINAL and not call.record.is_resolved
            if is_final and replay.has_undos:
                call.stop(
                    f"step {quoted(call.name)} is final and has failed ({call.error}), so nothing "
                    "before it was undone: fix it and retry the task, or roll back with "
                    f"{call.resolve_command()} --not-done"
                )
        for call in failures:
            call.write(pb.FACT_TYPE_FATAL)
