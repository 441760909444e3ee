"""One run of a handler: its calls to the mesh, and when it may be suspended."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn, TypeVar

from .connection import Connection
from .errors import NonRetryableError, RefusedError, UnavailableError
from .gen.external_worker_service_pb2 import TaskToRun
from .gen.steps_pb2 import Suspension

T = TypeVar("T")

RETRY_SECONDS = 0.2
#: Event loop iterations without a call before a waiting handler is suspended. A result takes a few
#: to pass through each `gather` or task, after which that branch may start another step.
QUIET_ITERATIONS = 32


class Interrupted(asyncio.CancelledError):
    """Unwinds a handler that is suspended or has lost its task. Catching it changes nothing."""


@dataclass
class Scope:
    """The handler or one of its steps. Each numbers its children, as a replay skips steps."""

    step: str | None = None
    #: The number of children without a `key`, by the digest of their input.
    occurrences: dict[str, int] = field(default_factory=dict)


step_scope: ContextVar[Scope | None] = ContextVar("taskmesh_step", default=None)


def is_raced_by(owner: asyncio.Task[Any] | None) -> bool:
    """Whether `owner` is waiting for the first of several tasks, including the current one."""
    call: Any = owner and owner.get_coro()
    while frame := getattr(call, "cr_frame", None):
        if frame.f_code is asyncio.wait.__code__:
            tasks, until = frame.f_locals["fs"], frame.f_locals["return_when"]
            is_race = until == asyncio.FIRST_COMPLETED and len(tasks) > 1
            return is_race and asyncio.current_task() in tasks
        call = call.cr_await
    return False


class Run:
    """Safe to use from any of the handler's threads and coroutines."""

    def __init__(
        self, connection: Connection, assigned: TaskToRun, is_stopped: Callable[[], bool]
    ) -> None:
        self.connection, self.assigned = connection, assigned
        self.pid = os.getpid()
        self.scope = Scope()
        self.open_steps: set[str] = set()
        self.lock = threading.RLock()
        #: Once set, this is the outcome, whatever the handler returns or raises.
        self.suspension: Suspension | None = None
        #: The task of an `async def` handler.
        self.owner: asyncio.Task[Any] | None = None
        #: Whether the mesh has rejected the attempt's fence.
        self.is_superseded = False
        self._is_stopped = is_stopped
        self._has_returned = self._has_raced = False
        self._in_flight = self._changes = 0
        self._parked: dict[asyncio.Future[NoReturn], Suspension] = {}

    @property
    def has_steps_in_flight(self) -> bool:
        return bool(self.open_steps) and not self._is_stopped()

    def __enter__(self) -> None:
        """Encloses the handler. Afterwards, steps in flight may commit, but no others start."""

    def __exit__(self, *_: object) -> None:
        with self.lock:
            self._has_returned, self.owner = True, None
            self._cancel_parked()
        if self._has_raced:
            self.suspension = None
            raise NonRetryableError(
                "a wait cannot be part of asyncio.wait(FIRST_COMPLETED), because a replay could "
                "pick another winner; use await_for_event(name, timeout=...)"
            )
        if self.suspension is not None:
            raise Interrupted("the task is suspended")

    def close(self) -> None:
        self._is_stopped = lambda: True

    def check(self) -> None:
        """:raises Interrupted: if the handler must not start another step or wait"""
        is_over = self._has_returned and step_scope.get() is None
        if is_over or self.is_superseded or self._is_stopped():
            raise Interrupted("the attempt has ended")

    def require_outside_step(self, call: str) -> None:
        if scope := step_scope.get():
            raise NonRetryableError(f"cannot {call} inside step {scope.step!r}; move it outside")

    @contextmanager
    def working(self) -> Iterator[None]:
        """Postpones a suspension until the block exits."""
        with self.lock:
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
        """Parks this branch, and suspends the task once the others have no work in flight."""
        if step_scope.get() is not None:
            self.suspend(wait)
        parked: asyncio.Future[NoReturn] = asyncio.get_running_loop().create_future()
        with self.lock:
            self.check()
            if not wait.HasField("snooze_ms") and is_raced_by(self.owner):
                # An error in this branch alone would make it look like the winner.
                self._has_raced = True
                self._cancel_owner()
            self._parked[parked] = wait
            self._changed()
        try:
            await parked
        finally:
            with self.lock:
                del self._parked[parked]

    def _changed(self) -> None:
        self._changes += 1
        if self._parked and self._in_flight == 0:
            loop = next(iter(self._parked)).get_loop()
            loop.call_soon_threadsafe(self._suspend_if_quiet, self._changes, QUIET_ITERATIONS)

    def _suspend_if_quiet(self, changes: int, iterations: int) -> None:
        with self.lock:
            if changes != self._changes or self._in_flight or self._has_returned:
                return
            if iterations > 0:
                loop = asyncio.get_running_loop()
                loop.call_soon(self._suspend_if_quiet, changes, iterations - 1)
            elif not all(parked.done() for parked in self._parked):
                self._add_waits()
                if self.owner is not None:
                    self.owner.get_loop().call_soon_threadsafe(self._cancel_owner)
                self._cancel_parked()

    def _add_waits(self, *waits: Suspension) -> None:
        if self.suspension is None:
            self.suspension = Suspension()
            waits += tuple(wait for parked, wait in self._parked.items() if not parked.done())
        for wait in waits:
            self.suspension.MergeFrom(wait)

    def _cancel_owner(self) -> None:
        if self.owner is not None:
            self.owner.cancel()

    def _cancel_parked(self) -> None:
        for parked in self._parked:
            with suppress(RuntimeError):  # The handler has closed its own loop.
                parked.get_loop().call_soon_threadsafe(parked.cancel)
