"""Replays a handler only to collect its undos. A call without a stored outcome is held.

The undos run while the handler is held, so they can use the clients that it has opened. It is
unwound earlier only if it may hold a lock that an undo or another branch needs.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable
from itertools import takewhile
from typing import Any, NoReturn

from ..idleness import Idleness, awaits_lock
from ..replay.branches import branch_scope, spawn_scope
from ..replay.sequencer import Replay
from ..run import DRAIN_SECONDS, Interrupted, Run
from ..suspender import GRACE_SECONDS, IO_GRACE_SECONDS
from .held_locks import may_hold_lock
from .scopes import Scopes
from .tries import Tries
from .undos import Undos

POLL_SECONDS = 0.02
#: How long the handler's timers and background I/O get to lead to a missing step.
BACKGROUND_SECONDS = 30.0
REASON = "the task is being rolled back"


class Rollback:
    def __init__(
        self, run: Run, replay: Replay, scopes: Scopes, tries: Tries, undos: Undos
    ) -> None:
        self._run, self._replay, self._scopes, self._tries = run, replay, scopes, tries
        self.undos = undos
        self._held: set[asyncio.Future[None]] = set()
        self._supervisor: asyncio.Task[None] | None = None
        self._undoing = threading.Lock()
        self._is_released, self._postponed = False, 0
        #: What the handler has raised outside its steps.
        self._error: Exception | None = None
        self._calls, self._progress_at = 0, time.monotonic()

    def run(self, handler: Callable[[], Any]) -> NoReturn:
        self.undos.wait_for_late_outcomes()
        try:
            if self.undos.missing:
                handler()
        except (Exception, asyncio.CancelledError) as error:
            self._on_error(error)
        self._undo_blocking()

    async def arun(self, handler: Callable[[], Awaitable[Any]]) -> NoReturn:
        self.undos.wait_for_late_outcomes()
        try:
            try:
                if self.undos.missing:
                    await handler()
            except (Exception, asyncio.CancelledError) as error:
                self._on_error(error)
            self._require_running()
            await self._supervise()
            raise Interrupted(REASON)
        finally:
            self._release()
            if self._supervisor:
                self._supervisor.cancel()

    def hold(self) -> NoReturn:
        run = self._run
        if not asyncio._get_running_loop():
            while self.undos.missing and not self._is_quiet_for(GRACE_SECONDS):
                self._require_running()
                time.sleep(DRAIN_SECONDS)
            stack = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
            frames = takewhile(lambda one: one.f_code is not Rollback.run.__code__, stack)
            if not (self.undos.missing or run.owner or may_hold_lock(frames)):
                self._undo_blocking()
        self._is_released = True
        raise Interrupted(REASON)

    async def ahold(self) -> NoReturn:
        if not self._is_released:
            self._supervise()
            self._held.add(held := asyncio.get_running_loop().create_future())
            try:
                await held
            finally:
                self._held.discard(held)
        raise Interrupted(REASON)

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
            await self.ahold()

    def _on_error(self, error: BaseException) -> None:
        if isinstance(error, Exception) and not (self._is_released or self._tries.raised_as(error)):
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

    def _undo_blocking(self) -> NoReturn:
        with self._undoing:
            self._require_collected()
            try:
                self.undos.run()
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
            undoing, free_at = asyncio.create_task(self.undos.arun()), time.monotonic()
            while not (await asyncio.wait([undoing], timeout=POLL_SECONDS))[0]:
                if not awaits_lock(self._scopes.latest_branch):
                    free_at = time.monotonic()
                elif time.monotonic() >= self._run.time_limit(free_at, GRACE_SECONDS):
                    self._release()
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
