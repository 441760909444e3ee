"""Replays a handler only to collect its undos. A call without a stored outcome is held.

The handler is unwound before the undos run, which releases its locks. If they may use a client that
it has opened, it stays paused instead, until an undo stalls.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, copy_context
from itertools import takewhile
from types import FrameType
from typing import Any, NoReturn

from ...gen.steps_pb2 import Suspension
from ..idleness import Idleness, awaits_lock, frames_of
from ..inference.interface import Handler, UndoPlan
from ..mode import Mode, block_on
from ..replay.branches import branch_scope, digest, spawn_scope
from ..replay.sequencer import Replay
from ..run import DRAIN_SECONDS, Interrupted, Run
from ..step_log import RESERVED_PREFIX, StepLog
from ..suspender import GRACE_SECONDS, IO_GRACE_SECONDS
from .scopes import Scopes
from .skips import Skips
from .time_limit import TimeLimit
from .undos import Undos

POLL_SECONDS = 0.02
#: How long the handler's timers and background I/O get to lead to a missing step.
BACKGROUND_SECONDS = 30.0
#: An undo that takes longer may be waiting for the handler. It may also be slow and need the
#: handler's client, so its next try gets several times as long.
STALL_SECONDS, STALL_FACTOR = 3.0, 10
STALLED_PREFIX = f"{RESERVED_PREFIX}stalled:"
REASON = "the task is being rolled back"


class Rollback:
    def __init__(
        self,
        run: Run,
        log: StepLog,
        replay: Replay,
        scopes: Scopes,
        undos: Undos,
        is_retryable: Callable[[Exception], bool],
    ) -> None:
        self._run, self._replay, self._scopes = run, replay, scopes
        self._is_retryable = is_retryable
        self._log, self.undos, self.skips = log, undos, Skips(run, log, undos)
        self._limit = TimeLimit(run, log)
        self._plan: UndoPlan | None = None
        #: That of a blocking handler, from before it was unwound.
        self._context = Context()
        self._is_in_handler = self._has_stalled = False
        self._held: set[asyncio.Future[None]] = set()
        self._supervisor: asyncio.Task[None] | None = None
        self._undoing = threading.Lock()
        self._is_released, self._postponed = False, 0
        #: The retryable error that the handler has raised outside its steps.
        self._error: Exception | None = None
        self._calls, self._progress_at = 0, time.monotonic()

    def run(self, handler: Callable[[], Any]) -> NoReturn:
        self._context = copy_context()
        try:
            with self._replaying():
                if self.undos.missing:
                    handler()
            self._context.copy().run(self._undo_blocking)
            raise Interrupted(REASON)
        finally:
            self._limit.cancel()

    async def arun(self, handler: Callable[[], Awaitable[Any]]) -> NoReturn:
        try:
            with self._replaying():
                if self.undos.missing:
                    self._is_in_handler = True
                    await handler()
            self._is_in_handler = False
            self._require_running()
            await self._supervise()
            raise Interrupted(REASON)
        finally:
            self._limit.cancel()
            self._release()
            if self._supervisor:
                self._supervisor.cancel()

    def hold_blocking(self) -> NoReturn:
        run = self._run
        if not asyncio._get_running_loop():
            is_alone = self._replay.is_alone and not run.scope.jobs
            while self.undos.missing and not is_alone and not self._is_quiet_for(GRACE_SECONDS):
                self._require_running()
                time.sleep(DRAIN_SECONDS)
            if not (self.undos.missing or run.owner):
                self._pause_blocking()
        self._is_released = True
        raise Interrupted(REASON)

    async def hold(self, mode: Mode) -> NoReturn:
        if mode is Mode.BLOCKING:
            self.hold_blocking()
        if not self._is_released:
            self._supervise()
            self._held.add(held := asyncio.get_running_loop().create_future())
            try:
                await held
            finally:
                self._held.discard(held)
        raise Interrupted(REASON)

    def before_try(self) -> None:
        """After a stall, another run opens the handler's clients again."""
        if self._has_stalled or self.undos.needs_new_run():
            self._run.suspend(Suspension(snooze_ms=0))
        if current := self.undos.current:
            self._limit.on_undo(current[0])

    async def postpone_error(self, handled_at: int) -> None:
        """A step's error may cancel other branches, so they first reach their earlier steps."""
        self._postponed += 1
        try:
            while earlier := self.undos.count_missing_before(handled_at):
                if earlier == len(self.undos.missing) or self._is_quiet_for(GRACE_SECONDS):
                    break
                with branch_scope(None):
                    await asyncio.sleep(POLL_SECONDS)
        finally:
            self._postponed -= 1
        if earlier and earlier == len(self.undos.missing) and not self._replay.is_alone:
            await self.hold(Mode.ASYNC)

    @contextmanager
    def _replaying(self) -> Iterator[None]:
        self.undos.wait_for_late_outcomes()
        self._limit.on_replay()
        try:
            with suppress(asyncio.CancelledError):
                yield
        except Exception as error:
            if not self._is_released and self._is_retryable(error):
                self._error = error

    def _require_running(self) -> None:
        self._run.check()
        if self._run.ended.is_set():
            raise Interrupted(REASON)

    def _require_collected(self) -> None:
        """Another attempt may get further. The last one undoes what it has reached."""
        self._require_running()
        task = self._run.assigned
        if self.undos.missing and self._error and task.attempt < task.max_attempts:
            self._run.abort(self._error)
        self.skips.replay_if_needed()

    def _plan_for(self, stack: Iterator[FrameType]) -> UndoPlan:
        has_hung = self._limit.has_expired_before
        return self._scopes.inference.plan_undos(self.undos.functions, stack, has_hung)

    def _pause_blocking(self) -> None:
        """Returns when the caller must unwind."""

        def undo() -> None:
            with suppress(Interrupted):
                self._undo_blocking()

        with self._run.lock:
            if self._plan is None:
                if threading.current_thread() is self._run.thread:
                    self._context = copy_context()
                self._plan = self._plan_for(_stacks_of(self._run))
                if self._plan.handler is Handler.WATCH:
                    target = self._context.copy().run
                    threading.Thread(None, target, "taskmesh-undo", [undo], daemon=True).start()
        if self._plan.handler is Handler.PAUSE:
            self._context.copy().run(self._undo_blocking)
        while self._plan.handler is Handler.WATCH and not self._is_stalled():
            self._run.ended.wait(POLL_SECONDS)
            self._require_running()

    def _is_stalled(self) -> bool:
        with self._run.lock:
            if not self._has_stalled and (current := self.undos.current):
                prefix = f"{STALLED_PREFIX}{digest(current[0].name)}:"
                seconds = STALL_SECONDS * STALL_FACTOR ** len(self._log.with_prefix(prefix))
                if time.monotonic() >= self._run.time_limit(current[1], seconds):
                    self._has_stalled = True
                    self._log.append_json(prefix, current[0].name)
            return self._has_stalled

    async def _unwind(self) -> None:
        self._release()
        if self._is_in_handler and self._run.owner:
            self._run.owner.cancel()
        deadline = self._run.time_limit(time.monotonic(), GRACE_SECONDS)
        while self._is_in_handler and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(DRAIN_SECONDS)

    def _undo_blocking(self) -> NoReturn:
        with self._undoing:
            self._require_collected()
            try:
                is_thread_bound = self._plan is not None and self._plan.needs_thread
                block_on(self.undos.run(Mode.BLOCKING, may_use_thread=not is_thread_bound))
            except Exception as error:
                self._run.abort(error)

    def _supervise(self) -> asyncio.Task[None]:
        if self._supervisor is None:
            with branch_scope(None), spawn_scope(None):
                self._supervisor = asyncio.create_task(self._collect_and_undo())
        return self._supervisor

    async def _collect_and_undo(self) -> None:
        undoing = None
        try:
            while not self.undos.are_ready and self._may_reach_more():
                await asyncio.sleep(POLL_SECONDS)
                self._require_running()
            self._require_collected()
            frames = (one for task in self._run.branches.tasks for one in frames_of(task))
            plan = self._plan_for(frames)
            if plan.handler is Handler.UNWIND:
                await self._unwind()
                if self._run.owner is None:
                    return  # The handler closes its own loop, and `run` continues.
            in_thread = plan.handler is Handler.WATCH and not plan.needs_loop
            undoing = asyncio.create_task(self.undos.run(Mode.ASYNC, in_thread))
            while not (await asyncio.wait([undoing], timeout=POLL_SECONDS))[0]:
                may_wait = plan.handler is Handler.WATCH or awaits_lock(self._scopes.latest_branch)
                if may_wait and self._held and self._is_stalled():
                    await self._unwind()
            undoing.result()
        except Exception as error:
            self._run.abort(error)
        finally:
            if undoing:
                undoing.cancel()
            if self._run.ended.is_set():
                self._run.unwind()
            self._release()

    def _may_reach_more(self) -> bool:
        branches = self._run.branches
        if self._postponed or not self._replay.turns.is_empty:
            return True
        if any(map(awaits_lock, branches.tasks)):
            if self._is_quiet_for(GRACE_SECONDS):
                self._release()
            return not self._is_quiet_for(IO_GRACE_SECONDS)
        waits: set[Any] = {*self._held, self._supervisor}
        idleness = Idleness(branches, waits)
        if idleness.is_proven and not branches.timers:
            return False
        return not self._is_quiet_for(IO_GRACE_SECONDS if idleness.needs_io else BACKGROUND_SECONDS)

    def _is_quiet_for(self, seconds: float) -> bool:
        if (calls := len(self._replay.counts)) != self._calls:
            self._calls, self._progress_at = calls, time.monotonic()
        return time.monotonic() >= self._run.time_limit(self._progress_at, seconds)

    def _release(self) -> None:
        self._is_released = True
        for held in self._held:
            held.cancel()


def _stacks_of(run: Run) -> Iterator[FrameType]:
    """The frames of the caller, and of the handler if that is in another thread."""
    for thread in {threading.current_thread(), run.thread}:
        top = sys._current_frames().get((thread and thread.ident) or 0)
        stack = (frame for frame, _ in traceback.walk_stack(top))
        yield from takewhile(lambda one: one.f_code is not Rollback.run.__code__, stack)
