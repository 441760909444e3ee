"""One run of a handler: its calls to the mesh, and when it may be suspended."""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn, TypeVar

from .branches import Branches
from .connection import Connection
from .errors import (
    NonRetryableError,
    RefusedError,
    ReplayDivergedError,
    UnavailableError,
    warn_once,
)
from .gen.external_worker_service_pb2 import TaskToRun
from .gen.steps_pb2 import Suspension
from .turns import POLL_SECONDS, when_quiet

T = TypeVar("T")

RETRY_SECONDS = 0.2
#: How long a suspension is postponed for a busy branch that might never finish.
GRACE_SECONDS = 5.0


class Interrupted(asyncio.CancelledError):
    """Unwinds a handler that is suspended or has lost its task. Catching it changes nothing."""


@dataclass(eq=False)
class Scope:
    """The handler or one of its steps. Each numbers its children, as a replay skips steps."""

    step: str | None = None
    #: The number of children without a `key`, by the digest of their input.
    occurrences: dict[str, int] = field(default_factory=dict)
    parent: Scope | None = None
    #: Whether nothing awaits the step's function any more.
    is_aborted: bool = False
    #: The asyncio task or thread that has called the step.
    branch: object = None


step_scope: ContextVar[Scope | None] = ContextVar("taskmesh_step", default=None)
#: Inherited by the asyncio tasks that a handler starts.
_current_run: ContextVar[Run] = ContextVar("taskmesh_run")


def is_step_aborted() -> bool:
    """Whether the caller is inside an aborted step."""
    scope = step_scope.get()
    while scope is not None and not scope.is_aborted:
        scope = scope.parent
    return scope is not None


def current_branch() -> object:
    """The caller's asyncio task or thread."""
    return (asyncio._get_running_loop() and asyncio.current_task()) or threading.current_thread()


class Run:
    """Safe to use from any of the handler's threads and coroutines."""

    def __init__(
        self,
        connection: Connection,
        assigned: TaskToRun,
        is_stopped: Callable[[], bool],
        is_draining: Callable[[], bool],
    ) -> None:
        self.connection, self.assigned = connection, assigned
        #: Whether the worker is shutting down.
        self.is_draining = is_draining
        self.pid = os.getpid()
        self.scope = Scope()
        self.open_steps: set[Scope] = set()
        self.lock = threading.RLock()
        #: Once set, this is the outcome, whatever the handler returns or raises.
        self.suspension: Suspension | None = None
        #: Once set, the attempt fails with it, whatever the handler returns or raises.
        self.divergence: ReplayDivergedError | None = None
        #: The task of an `async def` handler.
        self.owner: asyncio.Task[Any] | None = None
        #: Whether the mesh has rejected the attempt's fence.
        self.is_superseded = False
        #: The asyncio timers that durable sleeps stand for.
        self.durable_timers: Collection[asyncio.TimerHandle] = ()
        #: Called before a suspension, with whether it is overdue. Returns True to postpone it.
        self.record_timer: Callable[[Branches, bool], bool] = lambda *_: False
        self._is_stopped = is_stopped
        self._has_returned = False
        self.began = time.monotonic()
        self._in_flight = self._changes = 0
        self._parked: dict[asyncio.Future[NoReturn], Suspension] = {}

    @property
    def has_steps_in_flight(self) -> bool:
        return bool(self.open_steps) and not self._is_stopped()

    def __enter__(self) -> None:
        """Encloses the handler. Afterwards, steps in flight may commit, but no others start."""
        self._token = _current_run.set(self)

    def __exit__(self, *_: object) -> None:
        _current_run.reset(self._token)
        with self.lock:
            self._has_returned, self.owner = True, None
            if self._parked:
                self._cancel_parked(self.branches() if asyncio._get_running_loop() else None)
        if self.divergence is not None:
            self.suspension = None
            raise self.divergence
        if self.suspension is not None:
            raise Interrupted("the task is suspended")

    def close(self) -> None:
        """Aborts the steps that are still running."""
        self._is_stopped = lambda: True
        for scope in self.open_steps.copy():
            scope.is_aborted = True
            if isinstance(task := scope.branch, asyncio.Task):
                with suppress(RuntimeError):  # The handler has closed its own loop.
                    task.get_loop().call_soon_threadsafe(task.cancel)

    def diverge(self, message: str) -> NoReturn:
        """Unwinds the handler, and prevents any further step, wait or submission."""
        with self.lock:
            self.divergence = self.divergence or ReplayDivergedError(message)
            if self.owner is not None:
                self.owner.get_loop().call_soon_threadsafe(self._cancel_owner)
        raise Interrupted("the replay has diverged")

    def check(self) -> None:
        """:raises Interrupted: if the handler must not start another step or wait"""
        is_over = self._has_returned and step_scope.get() is None
        if is_over or self.is_superseded or self._is_stopped() or is_step_aborted():
            raise Interrupted("the attempt has ended")

    def require_outside_step(self, call: str) -> None:
        if scope := step_scope.get():
            raise NonRetryableError(f"cannot {call} inside step {scope.step!r}; move it outside")

    @contextmanager
    def working(self) -> Iterator[None]:
        """Postpones a suspension until the block exits."""
        with self.lock:
            if self.divergence is not None and step_scope.get() is None:
                raise Interrupted("the replay has diverged")
            if self.suspension is not None and step_scope.get() is None:
                raise Interrupted("the task is suspended")
            self._in_flight += 1
        try:
            yield
        finally:
            with self.lock:
                self._in_flight -= 1
                self._changed()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        with self._calling(work):
            return self.connection.background.run(work)

    async def arun(self, work: Coroutine[Any, Any, T]) -> T:
        with self._calling(work):
            return await self.connection.background.arun(work)

    @contextmanager
    def _calling(self, work: Coroutine[Any, Any, Any]) -> Iterator[None]:
        try:
            with self.working():
                yield
        except Interrupted:
            work.close()
            raise
        except RefusedError as error:
            if error.code != "already_ended":
                raise
            self.is_superseded = True
            raise Interrupted("the attempt has ended") from None

    async def retrying(self, call: Callable[[], Awaitable[T]]) -> T:
        """Retries for as long as the attempt lives, so that an outage does not repeat a step."""
        while True:
            try:
                return await call()
            except UnavailableError as error:
                if error.code == "not_upgraded":
                    raise
                if self._is_stopped():
                    raise RefusedError("already_ended", "the attempt has ended") from error
                await asyncio.sleep(max(RETRY_SECONDS, error.retry_after or 0))

    async def require_support(self, feature: str) -> None:
        await self.retrying(lambda: self.connection.require_version(feature))

    def suspend(self, wait: Suspension) -> NoReturn:
        with self.lock:
            self._add_waits(wait)
        raise Interrupted("the task is suspended")

    async def asuspend(self, wait: Suspension) -> NoReturn:
        """Parks this branch, and suspends the task once the handler has nothing else to do."""
        if step_scope.get() is not None:
            self.suspend(wait)
        parked: asyncio.Future[NoReturn] = asyncio.get_running_loop().create_future()
        with self.lock:
            self.check()
            self._parked[parked] = wait
            self._changed()
        try:
            await parked
        finally:
            with self.lock:
                del self._parked[parked]
                self._changed()

    def branches(self) -> Branches:
        """Tasks that a step has started, such as those of a connection pool, are not branches."""
        return Branches(
            self.owner,
            self._parked,
            lambda context: context.get(_current_run) is self and not context.get(step_scope),
            self.durable_timers,
        )

    def end_of_grace(self) -> float:
        """By the monotonic clock. It leaves half of the time until the attempt's timeout."""
        now = time.monotonic()
        left = self.began + (self.assigned.timeout_ms / 1000 or math.inf) - now
        return now + min(GRACE_SECONDS, left / 2)

    def _changed(self) -> None:
        self._changes += 1
        if self._parked and self._in_flight == 0:
            self._check_soon(next(iter(self._parked)).get_loop(), self._changes, None)

    def _check_soon(
        self, loop: asyncio.AbstractEventLoop, changes: int, limit: float | None
    ) -> None:
        when_quiet(loop, lambda: changes == self._changes, lambda: self._suspend_if_idle(limit))

    def _suspend_if_idle(self, limit: float | None) -> None:
        """:param limit: the end of the grace period, if one has begun"""
        with self.lock:
            waits = [wait for parked, wait in self._parked.items() if not parked.done()]
            if self._in_flight or self._has_returned or not waits:
                return
            branches = self.branches()
            if self.suspension is None and not any(wait.HasField("snooze_ms") for wait in waits):
                is_blocked = branches.needs_wait and not branches.needs_io
                limit = (limit or self.end_of_grace()) if is_blocked else None
                is_overdue = limit is not None and time.monotonic() >= limit
                try:
                    if is_blocked and self.record_timer(branches, is_overdue):
                        return
                except Interrupted:
                    self._cancel_parked(branches)
                    return
                if limit is None or ((branches.is_busy or branches.timers) and not is_overdue):
                    loop = asyncio.get_running_loop()
                    loop.call_later(POLL_SECONDS, self._check_soon, loop, self._changes, limit)
                    return
                self._warn_of(branches)
            self._add_waits()
            if self.owner is not None:
                self.owner.get_loop().call_soon_threadsafe(self._cancel_owner)
            self._cancel_parked(branches)

    def _warn_of(self, branches: Branches) -> None:
        if branches.has_opaque_timer:
            warn_once(
                f"{self.assigned.type}: this event loop's timers stop while a task is suspended; "
                "use await_for_event(name, timeout=...), or race the wait against asleep"
            )
        if branches.is_busy:
            warn_once(
                f"{self.assigned.type}: suspended while one of its asyncio tasks was unfinished; "
                "put that work in a step, or cancel it before the wait"
            )

    def _add_waits(self, *waits: Suspension) -> None:
        if self.suspension is None:
            self.suspension = Suspension()
            waits += tuple(wait for parked, wait in self._parked.items() if not parked.done())
        for wait in waits:
            self.suspension.MergeFrom(wait)

    def _cancel_owner(self) -> None:
        if self.owner is not None:
            self.owner.cancel()

    def _cancel_parked(self, branches: Branches | None) -> None:
        # A task in `asyncio.wait` would take a cancelled wait for a finished one.
        for task in branches.dependents() if branches else ():
            if not task.cancelling() and task is not self.owner:
                task.get_loop().call_soon(task.cancel)
        for parked in self._parked:
            with suppress(RuntimeError):  # The handler has closed its own loop.
                parked.get_loop().call_soon_threadsafe(parked.cancel)
