"""Work in another loop that leaves no fact, such as a submission, as a call with a fixed turn."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import copy_context
from enum import Enum, auto
from typing import Any

from ..gen import workflow_pb2 as pb
from .calls import Call, Replay
from .mode import Mode
from .run import Interrupted
from .scope import current_scope


class Postponed(Enum):
    """What the work returns if it cannot proceed."""

    #: Until all earlier requests have returned.
    UNTIL_NEXT = auto()
    #: By a rollback.
    FOREVER = auto()


#: Learns whether all earlier requests have returned.
Work = Callable[[bool], Coroutine[Any, Any, Any]]


class Request(Call):
    kind = pb.CALL_KIND_SUBMIT

    def __init__(self, replay: Replay, work: Work, mode: Mode, loop: Any) -> None:
        super().__init__(replay, replay.enter(is_effect=False), "", mode)
        self._work, self._loop, self._context = work, loop, copy_context()
        self._future: Future[Any] | None = None

    @classmethod
    async def send(
        cls, replay: Replay, work: Work, mode: Mode, loop: asyncio.AbstractEventLoop
    ) -> Any:
        with replay.run.lock:
            request = cls(replay, work, mode, loop)
        await request.outcome()
        assert request._future is not None
        return request._future.result()

    @property
    def is_new(self) -> bool:
        return self._future is None

    def open(self) -> None:
        self.scope.open_calls[self] = None
        self.replay.busy.add(self)
        if self.is_ordered:
            self.replay.requests.append(self)
            self.replay.on_change()
        else:
            self.advance(is_next=True)

    def advance(self, is_next: bool) -> bool:
        """Starts it or delivers its outcome. Returns False if it has left the order."""
        future = self._future
        if not self.is_live:
            return False
        if future is not None and not future.done():
            return True
        result = future and not future.cancelled() and not future.exception() and future.result()
        if result is Postponed.FOREVER:
            self.hold()
            return False
        if future is None or result is Postponed.UNTIL_NEXT:
            self.replay.running.add(self)
            self._context.run(self._launch, is_next)
        else:
            self.deliver(is_new=False)
        return True

    def _launch(self, is_next: bool) -> None:
        # The work is not part of any turn.
        current_scope.set(self.scope if self.scope.is_nested else None)
        self._future = asyncio.run_coroutine_threadsafe(self._work(is_next), self._loop)
        self._future.add_done_callback(self._on_done)

    def _on_done(self, future: Future[Any]) -> None:
        with self.run.lock:
            self.replay.running.discard(self)
            if future.cancelled():
                self._future = Future()
                self._future.set_exception(Interrupted("the run has ended"))
            if self not in self.scope.open_calls:
                self.replay.busy.discard(self)
            elif not self.is_ordered:
                self.advance(is_next=True)
            self.replay.on_change()
