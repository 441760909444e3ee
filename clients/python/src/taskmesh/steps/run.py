"""One run of a handler: its access to the mesh, and how it ends."""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent import futures
from typing import Any, NoReturn

from ..errors import RefusedError, UnavailableError
from ..gen.external_worker_service_pb2 import TaskToRun
from ..gen.steps_pb2 import Suspension
from ..transport.connection import Connection
from ..transport.node import Method
from .loop import WorkerLoop
from .mode import Mode
from .running_tries import RunningTries
from .scope import Scope, current_scope

RETRY_SECONDS = 0.2
#: An ordered key waits this long at most for a stopped handler or step that has not returned.
KEY_HOLD_SECONDS = 30.0


class Interrupted(asyncio.CancelledError):
    """Unwinds a handler whose run has ended. Catching it changes nothing."""


class Run:
    """Safe to use from any thread."""

    def __init__(
        self,
        connection: Connection,
        assigned: TaskToRun,
        is_cancelled: Callable[[], bool],
        is_draining: Callable[[], bool],
    ) -> None:
        self.connection, self.assigned = connection, assigned
        self.is_cancelled, self.is_draining = is_cancelled, is_draining
        self.pid, self.lock, self.scope = os.getpid(), threading.RLock(), Scope(self)
        self.tries = RunningTries()
        #: The loop of an `async def` task and of its steps.
        self.home_loop: asyncio.AbstractEventLoop | None = None
        #: The loop of the handler's own code, if the engine can follow its turns.
        self.loop: WorkerLoop | None = None
        #: Once one of these is set, it is the outcome, whatever the handler returns or raises.
        self.suspension: Suspension | None = None
        self.error: BaseException | None = None
        #: Whether the handler may make no more calls. Running steps still finish their tries.
        self.is_closed = False
        #: Whether nothing more can be recorded, so that running steps are interrupted too.
        self.is_halted = False
        #: Set once the handler and its steps have finished.
        self.has_finished = self.has_completed = False
        #: Whether the mesh has rejected the attempt's fence.
        self.is_superseded = False
        #: Set by the test harness: the number of new outcomes after which it replays the handler.
        self.replays_after: int | None = None
        #: Replaces the task's ID in idempotency keys.
        self.key_seed = assigned.task_id
        self.on_close: Callable[[], object] = bool

    @property
    def is_strict(self) -> bool:
        return self.replays_after is not None

    def caller_scope(self) -> Scope:
        """A thread without the handler's context belongs to the top scope."""
        scope = current_scope.get()
        return scope if scope is not None and scope.run is self else self.scope

    def is_late_submitter(self) -> bool:
        """Middleware can submit after the handler, and so can what a completed one has left running."""
        scope = current_scope.get()
        return self.has_completed or (
            self.has_finished and (scope is None or scope.run is not self)
        )

    def is_interrupted(self, scope: Scope) -> bool:
        if self.is_halted or self.is_cancelled():
            return True
        return any(one.is_aborted for one in scope.lineage()) if scope.is_nested else self.is_closed

    def check(self, scope: Scope) -> None:
        if self.is_interrupted(scope):
            raise Interrupted("the run has ended")

    def close(self) -> None:
        with self.lock:
            self.is_closed = True
            self.on_close()

    def suspend(self, suspension: Suspension) -> NoReturn:
        with self.lock:
            if self.error is None and self.suspension is None:
                self.suspension = suspension
            self.close()
        raise Interrupted("the task is suspended")

    def fail(self, error: BaseException, halts: bool = False) -> NoReturn:
        with self.lock:
            self.error, self.suspension = self.error or error, None
            self.is_halted |= halts
            self.close()
        raise Interrupted("the attempt has failed")

    def supersede(self) -> NoReturn:
        self.is_superseded = True
        self.fail(Interrupted("the attempt has ended"), halts=True)

    async def call[T](self, work: Coroutine[Any, Any, T], mode: Mode) -> T:
        """Runs the work in the background loop."""
        if mode is Mode.ASYNC:
            return await self.connection.background.arun(work)
        try:
            return self.connection.background.run(work)
        except futures.CancelledError:
            # An `Interrupted` from the background loop reaches a thread as this plain `Exception`.
            raise Interrupted("the run has ended") from None

    # The remaining methods run in the background loop.

    async def retrying[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Retries for as long as the attempt lives, so that an outage does not repeat a step."""
        while True:
            try:
                return await call()
            except RefusedError as error:
                if error.code == "already_ended":
                    self.supersede()
                raise
            except UnavailableError as error:
                if error.code == "not_upgraded":
                    raise
                if self.is_cancelled():
                    self.supersede()
                await asyncio.sleep(max(RETRY_SECONDS, error.retry_after or 0))

    async def read(self, method: Method, request: Any) -> Any:
        return await self.retrying(lambda: self.connection.read(method, request))
