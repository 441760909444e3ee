"""One run of a handler: its calls to the mesh, and how it ends."""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent import futures
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn, TypeVar

from ..errors import NonRetryableError, RefusedError, ReplayDivergedError, UnavailableError
from ..gen.external_worker_service_pb2 import TaskToRun
from ..gen.steps_pb2 import Suspension
from ..transport.connection import Connection
from ..transport.node import Method
from .replay.branches import Branches, Call, observe

T = TypeVar("T")

RETRY_SECONDS = 0.2
#: The SDK stops waiting for a handler when this share of the attempt's timeout has passed.
TIMEOUT_SHARE = 0.9
#: How long the SDK waits for a step's function that nothing awaits any more.
MAX_DRAIN_SECONDS = 5.0
#: An ordered key waits this long at most for a stopped handler or step that has not returned.
KEY_HOLD_SECONDS = 30.0
#: The function of a step with an undo may run for this long after its attempt has ended.
UNDOABLE_GRACE_SECONDS = 30.0
#: How often such functions are checked.
DRAIN_SECONDS = 0.005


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
    is_undoable: bool = False
    #: Whether the result of one of its inner steps could not be stored.
    is_unstored: bool = False
    #: The asyncio task or thread that has called the step.
    branch: object = None
    #: Whether the handler itself awaits the step, and no earlier run had left it unfinished.
    is_sequential: bool = False
    #: The handler's call, if no earlier run is known to have started it.
    new_call: Call | None = None
    #: By the monotonic clock: when the step's own timeout expires, if it has one.
    deadline: float = -math.inf
    #: For a function that has timed out: whether it has yet to return.
    is_running: Callable[[], bool] = bool
    #: For a workflow's handler: how many jobs it has given to threads.
    jobs: int = 0
    #: For each `submit_many` of a workflow: the rejections that it has not read.
    rejections: list[dict[int, Any]] = field(default_factory=list)

    @property
    def outermost(self) -> Scope:
        return self if self.parent is None else self.parent.outermost


step_scope: ContextVar[Scope | None] = ContextVar("taskmesh_step", default=None)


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
        #: The steps whose functions have timed out. A retry waits briefly for them to return.
        self.overdue_steps: list[Scope] = []
        self.lock = threading.RLock()
        #: Once set, this is the outcome, whatever the handler returns or raises.
        self.suspension: Suspension | None = None
        #: Once set, the attempt ends with it, whatever the handler returns or raises.
        self.fatal_error: BaseException | None = None
        #: Once set, the worker fails the rollback with this message, without awaiting the handler.
        self.hung_rollback = ""
        #: The children whose handles a workflow waits for, by a future that reports a deadlock.
        self.handle_waits: dict[futures.Future[None], str] = {}
        #: For each such wait inside a step: the outermost step.
        self.waiting_steps: list[Scope] = []
        #: The task of an `async def` handler.
        self.owner: asyncio.Task[Any] | None = None
        #: Whether the mesh has rejected the attempt's fence, or the task is being handed back.
        self.is_superseded = False
        #: The thread that has called the handler.
        self.thread: threading.Thread | None = None
        self.branches = Branches()
        #: What the handler's branches are waiting for.
        self.parked: dict[Any, Suspension] = {}
        #: Set once the run is suspended, was aborted or has returned.
        self.ended = threading.Event()
        #: Whether the handler requested the suspension with `snooze`.
        self.is_snoozed = False
        #: Whether a thread made a call after another one had suspended the run.
        self.has_interrupted_thread = False
        #: Whether a workflow retries its steps without a delay, as it does in a unit test.
        self.skips_backoff = False
        #: Call it when the run may have become idle.
        self.notify_changed: Callable[[], object] = bool
        self.on_exit: Callable[[], object] = bool
        #: The number of steps with an undo whose outcomes have yet to reach the mesh.
        self.undoable_steps = 0
        #: Makes a pool process update the worker immediately.
        self.on_state_change: Callable[[], object] = bool
        self.is_stopped = is_stopped
        self.started_at = time.monotonic()
        self._has_returned = False
        self._in_flight = 0
        self._interrupted: set[threading.Thread] = set()

    def has_steps_to_drain(self, since: float) -> bool:
        """Whether to keep the slot of a handler that ended at this time, by the monotonic clock."""
        if not (self.open_steps or self.overdue_steps):
            return False
        if self.is_stopped():
            return self.assigned.ordered and self.has_overdue_call()
        # A suspended task would have to repeat a step that it abandoned.
        return self.has_overdue_call() or any(
            self.suspension is not None or time.monotonic() < self.drain_limit(scope, since)
            for scope in self.open_steps.copy()
        )

    def drain_limit(self, scope: Scope, since: float) -> float:
        """Until when a step may run and commit, if nothing has awaited it since this time."""
        until_timeout = self.time_limit(scope.deadline, MAX_DRAIN_SECONDS)
        grace = self.time_limit(since, UNDOABLE_GRACE_SECONDS if scope.is_undoable else 0)
        return max(since + MAX_DRAIN_SECONDS, until_timeout, grace)

    def has_overdue_call(self, step: str | None = None) -> bool:
        """Whether a function of this step, or of any step, has just timed out and still runs."""
        with self.lock:
            self.overdue_steps = [
                one
                for one in self.overdue_steps
                if one.is_running() and time.monotonic() < self._overdue_limit(one)
            ]
            return any(step in (None, one.step) for one in self.overdue_steps)

    def _overdue_limit(self, scope: Scope) -> float:
        if self.assigned.ordered:
            return scope.deadline + KEY_HOLD_SECONDS
        return self.time_limit(scope.deadline, MAX_DRAIN_SECONDS)

    @property
    def is_working(self) -> bool:
        return self._in_flight > 0

    @property
    def awaited_child(self) -> str:
        """The ID of a child whose handle blocks the run. It is empty if there is none."""
        steps = {one.outermost for one in self.open_steps.copy()}
        is_busy = steps.difference(self.waiting_steps) if steps else self.is_working
        return "" if is_busy else next(iter(self.handle_waits.copy().values()), "")

    def on_deadlock(self) -> None:
        with suppress(KeyError):
            while True:
                self.handle_waits.popitem()[0].set_result(None)

    def attach_current_task(self) -> None:
        """Call it in the task of an `async def` handler."""
        observe(asyncio.get_running_loop())
        self.owner = self.branches.root.task = asyncio.current_task()
        if self.owner is not None:
            self.branches.tasks[self.owner] = self.branches.root

    def __enter__(self) -> None:
        """Encloses the handler. Afterwards, steps in flight may commit, but no others start."""
        self.thread = threading.current_thread()
        self.branches.enter()

    def __exit__(self, *_: object) -> None:
        self.branches.leave()
        with self.lock:
            self._has_returned, self.owner = True, None
            self.ended.set()
            self.on_exit()
            self.branches.close()
        if self.fatal_error is not None:
            self.suspension = None
            raise self.fatal_error
        if self.suspension is not None:
            raise Interrupted("the task is suspended")

    def close(self) -> None:
        """Aborts the steps that are still running."""
        self.is_stopped = lambda: True
        for scope in self.open_steps.copy():
            scope.is_aborted |= not scope.is_undoable
            if isinstance(task := scope.branch, asyncio.Task):
                with suppress(RuntimeError):  # The handler has closed its own loop.
                    task.get_loop().call_soon_threadsafe(task.cancel)

    def diverge(self, message: str) -> NoReturn:
        self.abort(ReplayDivergedError(message))

    def abort(self, error: BaseException) -> NoReturn:
        """Unwinds the handler, and prevents any further step, wait or submission."""
        with self.lock:
            self.fatal_error = self.fatal_error or error
            self.ended.set()
            self.unwind()
        raise Interrupted("the attempt has failed")

    def check(self) -> None:
        """:raises Interrupted: if the handler must not start another step or wait"""
        has_ended = self._has_returned and step_scope.get() is None
        if has_ended or self.is_superseded or self.is_stopped() or is_step_aborted():
            raise Interrupted("the attempt has ended")

    def require_outside_step(self, call: str) -> None:
        if scope := step_scope.get():
            raise NonRetryableError(f"cannot {call} inside step {scope.step!r}; move it outside")

    @contextmanager
    def working(self) -> Iterator[None]:
        """Postpones a suspension until the block exits."""
        with self.lock:
            if self.fatal_error is not None and step_scope.get() is None:
                raise Interrupted("the attempt has failed")
            if self.suspension is not None and step_scope.get() is None:
                thread = threading.current_thread()
                self.has_interrupted_thread |= thread not in (self.thread, *self._interrupted)
                self.interrupt("the task is suspended")
            self._in_flight += 1
        try:
            yield
        except futures.CancelledError:
            if self.fatal_error is None:
                raise
            # An `Interrupted` from the background loop reaches a thread as this plain `Exception`.
            raise Interrupted("the attempt has failed") from None
        finally:
            with self.lock:
                self._in_flight -= 1
                self.notify_changed()

    @contextmanager
    def protecting(self) -> Iterator[None]:
        """Encloses a try of a step with an undo, during which a pool process is not killed."""
        with self.lock:
            self.undoable_steps += 1
        try:
            self.on_state_change()
            yield
        finally:
            with self.lock:
                self.undoable_steps -= 1
            self.on_state_change()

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
                if self.is_stopped():
                    raise RefusedError("already_ended", "the attempt has ended") from error
                await asyncio.sleep(max(RETRY_SECONDS, error.retry_after or 0))

    async def read(self, method: Method, request: Any) -> Any:
        return await self.retrying(lambda: self.connection.read(method, request))

    async def change(self, method: Method, request: Any, harmless_code: str) -> None:
        try:
            await self.retrying(lambda: self.connection.change(method, request))
        except RefusedError as error:
            if error.code != harmless_code:
                raise

    def time_limit(self, since: float, seconds: float) -> float:
        """By the monotonic clock. It leaves time to suspend before the attempt's timeout."""
        timeout = self.assigned.timeout_ms / 1000 or math.inf
        return min(since + seconds, self.started_at + timeout * TIMEOUT_SHARE)

    def suspend(self, wait: Suspension) -> NoReturn:
        with self.lock:
            self.add_waits(wait)
            self.notify_changed()
        self.interrupt("the task is suspended")

    def interrupt(self, reason: str) -> NoReturn:
        self._interrupted.add(threading.current_thread())
        raise Interrupted(reason)

    def add_waits(self, *waits: Suspension) -> None:
        """Fixes the run's outcome as a suspension. Hold the lock."""
        if self.suspension is None:
            self.suspension = Suspension()
            self.ended.set()
            waits += tuple(
                wait
                for parked, wait in self.parked.items()
                if wait not in waits and not (asyncio.isfuture(parked) and parked.cancelled())
            )
        for wait in waits:
            # A wait for children alone ends no later than one for descendants.
            is_direct = any(one.children and not one.descendants for one in (self.suspension, wait))
            self.suspension.MergeFrom(wait)
            if is_direct:
                self.suspension.ClearField("descendants")

    def unwind(self) -> None:
        """Cancels the handler. The timers of its `finally` blocks are not recorded or held."""

        def cancel() -> None:
            if self.owner is not None:
                self.owner.cancel()

        if self.owner is not None:
            self.owner.get_loop().call_soon_threadsafe(cancel)
        self.branches.close()
